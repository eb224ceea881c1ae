package protocol

// LockResult is the result of one operation on a lock. Only one of the four flags is set: Acquired
// for an acquire, Renewed for a renew, and so on.
type LockResult struct {
	Index    int    `json:"index"`
	Op       string `json:"op"`
	Name     Text   `json:"name"`
	Acquired *bool  `json:"acquired,omitempty"`
	Renewed  *bool  `json:"renewed,omitempty"`
	Released *bool  `json:"released,omitempty"`
	Held     *bool  `json:"held,omitempty"`
	*Permit
	Reason  string       `json:"reason,omitempty"` // held, contended or lost
	Holders []LockHolder `json:"holders,omitzero"`
}

// Permit is what the holder of a lock gets.
type Permit struct {
	Slot    int64     `json:"slot"`
	Token   uint64    `json:"token"`
	Owner   *Text     `json:"owner"`
	Guard   LockGuard `json:"guard"`
	Already bool      `json:"already,omitempty"` // the owner had the permit before this call
}

// LockGuard is a KV operation that fails its batch or transaction unless the permit is current.
type LockGuard struct {
	Op       string `json:"op"`
	NS       string `json:"ns"`
	Key      Text   `json:"key"`
	Expect   uint64 `json:"expect"`
	Required bool   `json:"required"`
}

// LockHolder describes a permit that is held.
type LockHolder struct {
	Slot      int64   `json:"slot"`
	Owner     *Text   `json:"owner"`
	Token     uint64  `json:"token"`
	Since     string  `json:"since"`
	ExpiresAt *string `json:"expiresAt"`
	RenewedAt string  `json:"renewedAt"`
}

// TimerResult is the result of one operation on a timer.
type TimerResult struct {
	OK        bool    `json:"ok"`
	Status    string  `json:"status"` // scheduled, rescheduled, cancelled or absent
	Queue     Text    `json:"queue"`
	TimerKey  Text    `json:"timerKey"`
	Txn       *Text   `json:"txn"` // the transaction ID of the timer's message
	MessageID *string `json:"messageId"`
	DeliverAt *string `json:"deliverAt"`
	OpIndex   int     `json:"opIndex"`
}

// TimerInfo describes a timer that has not fired.
type TimerInfo struct {
	Found       bool    `json:"found"`
	Queue       Text    `json:"queue"`
	TimerKey    Text    `json:"timerKey"`
	Partition   Text    `json:"partition,omitempty"`
	Txn         Text    `json:"txn,omitempty"`
	MessageID   string  `json:"messageId,omitempty"`
	DeliverAt   string  `json:"deliverAt,omitempty"`
	ProducerSub *Text   `json:"producerSub,omitempty"`
	Encrypted   bool    `json:"encrypted"`         // the payload is stored encrypted; Payload itself is decrypted
	Payload     *[]byte `json:"payload,omitempty"` // base64; left out in lists of timers
}

// TimerListResponse is the body of GET /api/v1/timers/:queue.
type TimerListResponse struct {
	Rows      []TimerInfo `json:"rows"` // in byte order of their keys
	Truncated bool        `json:"truncated"`
	NextAfter *Text       `json:"nextAfter"` // null unless truncated
}

// RollbackResponse is the body of a transaction that changed nothing. The route's errors have the
// same body, but without the transaction ID and the results.
type RollbackResponse struct {
	TransactionID string `json:"transactionId,omitempty"`
	Success       bool   `json:"success"` // always false
	Reason        string `json:"reason"`
	Error         Text   `json:"error"`
	Results       []any  `json:"results,omitzero"` // always empty
	// Duplicates has the index of each item whose transaction ID is taken, if that is the reason.
	Duplicates []int `json:"duplicates,omitempty"`
	*FailedPrecondition
}

// FailedPrecondition describes the required KV operation that rolled a transaction back.
type FailedPrecondition struct {
	OK          bool    `json:"ok"` // always false
	FailedIndex int     `json:"failedIndex"`
	KVReason    string  `json:"kvReason"`
	Version     uint64  `json:"version"`
	Value       RawJSON `json:"value"`
}
