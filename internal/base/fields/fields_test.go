package fields

import "testing"

// The tests of broker/api send unknown and repeated fields to the routes.

func TestUnknownNameGetsAGuessOnlyIfOneNameFits(t *testing.T) {
	known := []string{"transactionId", "consumerGroup", "fromQueue", "toQueue"}
	const all = "use only transactionId, consumerGroup, fromQueue, toQueue"
	for name, want := range map[string]string{
		"transaction_id": "did you mean transactionId?",
		"group":          "did you mean consumerGroup?",
		"queue":          all,
		"id":             all,
	} {
		if got := Explain(name, known); got != `"`+name+`" (`+want+")" {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
