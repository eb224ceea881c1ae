package sinkadmin

// ConfirmPath is the route that takes a ConfirmRequest by POST.
const ConfirmPath = "/api/v1/system/recovery/confirm"

// Answer says what has become of the original cluster.
type Answer string

// The values of Answer.
const (
	// AnswerOriginalStopped lets the inherited sinks continue.
	AnswerOriginalStopped Answer = "original-stopped"
	// AnswerCopy removes the inherited sinks, and bars the cluster from their lakes for good.
	AnswerCopy Answer = "copy"
)

// ConfirmRequest ends the unconfirmed state of a cluster.
type ConfirmRequest struct {
	Answer Answer `json:"answer"`
}

// ConfirmResponse describes the confirmation of a cluster.
type ConfirmResponse struct {
	Answer Answer `json:"answer"`
	// Repeated means that the cluster had this answer already, so nothing was changed.
	Repeated bool `json:"repeated"`
}
