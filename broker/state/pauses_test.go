package state_test

import (
	"testing"

	"queen/broker/command"
	"queen/broker/state/consume"
	"queen/stages/record"
)

// The state cannot tell why its clock has jumped: all nodes were down, there was no quorum, or the
// wall clock was set forward.
func TestPausesNeitherUseUpNorRestartTheWaitForASink(t *testing.T) {
	enabled := command.Option{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true}
	oneSecond := func(number uint64) command.Option {
		return command.Option{Number: number, Type: command.TypeInt, Int: 1}
	}
	hold := []command.Option{
		{Number: command.OptRetentionSinkHold, Type: command.TypeString, Str: "s"},
		{Number: command.OptRetentionSinkHoldMaxSeconds, Type: command.TypeInt, Int: 200},
	}
	age := []command.Option{enabled, oneSecond(command.OptRetentionSeconds)}

	for _, kind := range []struct {
		name    string
		options []command.Option
		wait    int   // seconds of running from the push until the loss, give or take 2
		left    int64 // of 5 records, after the loss
	}{
		{"age", age, sizedWait, 0},
		{"completed", []command.Option{enabled, oneSecond(command.OptCompletedRetentionSeconds)}, sizedWait, 0},
		{"maxWaitTimeSeconds", []command.Option{oneSecond(command.OptMaxWaitTimeSeconds)}, sizedWait, 0},
		{"size", sizeLimit(roomForThreePushes), sizedWait, 3},
		{"age with a hold", append(age, hold...), 200 + sizedWait, 0},
		{"size with a hold", append(sizeLimit(roomForThreePushes), hold...), 200, 3},
	} {
		for _, pauses := range []struct {
			name     string
			count    int
			duration record.Micros
		}{
			{"one day", 1, 86_400 * sizedSecond},
			{"ten hours", 10, 3600 * sizedSecond},
			{"many short pauses", 25, 8 * sizedSecond},
		} {
			t.Run(kind.name+"/"+pauses.name, func(t *testing.T) {
				q := newSizedQueue(t, kind.options...)
				q.addSink()
				q.push(5)
				q.apply(0, popCmd("q", consume.Pop{Group: "g", Batch: 5})) // without a lease, this completes them
				for range pauses.count {                                   // each round counts as 2 s of running
					q.run(1)
					q.apply(q.Now()+pauses.duration, tickCmd())
					q.expect(5, 0)
				}

				q.node = q.restarted()
				q.run(kind.wait - 2*pauses.count - 2)
				q.expect(5, 0)
				q.run(4)
				q.expect(kind.left, 5-kind.left)
			})
		}
	}
}
