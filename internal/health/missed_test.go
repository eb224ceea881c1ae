package health

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestMissedMessagesAreAProblemForAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startNode(t)
		n.do("POST", "/api/v1/configure", `{"queue":"q","options":{"maxWaitTimeSeconds":1}}`)
		n.consume("q", "billing", "")
		n.push("q", 7)
		time.Sleep(6 * time.Second) // retention runs every 5 s
		n.expectProblems(6*time.Second, "missed_messages[q]",
			`group "billing" had completed them: 7 in all`, "`queen group delete billing --queue q`")
		n.expectProblems(50*time.Minute, "missed_messages[q]")
		n.expectProblems(11*time.Minute, "")
	})
}
