package broker

import (
	"fmt"
	"testing"

	"queen/broker/command"
	"queen/internal/record"
)

const minute = record.Micros(60_000_000)

// Retention of 60 s loses nothing with windows of
// 5 minutes, although every record is past its deadline long before its window closes (contract
// S10). The same holds for maxWaitTimeSeconds. A sink that is behind by more than two windows, the
// guard and a minute loses records, and each offset is reported. A hold prevents that, up to its
// cap.
func TestRetentionWaitsForASinkThatKeepsUp(t *testing.T) {
	for _, tc := range []struct {
		name    string
		options []command.Option
		upload  record.Micros // from the end of a window to its pointer
		loses   bool
	}{
		{"at once", retentionOptions(60, 0, 0), 0, false},
		{"within a window", retentionOptions(60, 0, 0), 5 * minute, false},
		{"maxWaitTimeSeconds", retentionOptions(0, 60, 0), 5 * minute, false},
		{"too slow", retentionOptions(60, 0, 0), 25 * minute, true},
		{"too slow, held", retentionOptions(60, 0, 3600), 25 * minute, false},
		{"too slow, held for less", retentionOptions(60, 0, 600), 25 * minute, true},
		{"too slow, held, maxWaitTimeSeconds", retentionOptions(0, 60, 3600), 25 * minute, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			a := newRetentionAudit(t, 1)
			l := a.sinks[0]
			for other := range a.pushed {
				other.started = other == l
			}
			a.putSinkEntry(l, "start", fmt.Sprintf(`{"start":"earliest","wait":%d}`, 2*5*minute+5_000_000+minute))
			a.apply(command.KindConfigure,
				command.Configure{Tenant: a.tenant(), Queue: l.queue, Options: tc.options}.Append(nil))
			l.position = record.Beginning
			var first, closed record.Micros // timestamp of the open window's first record; when its end was decided
			for range 1440 {                // two hours
				a.push(l.queue)
				if a.now += 5_000_000; first == 0 {
					first = a.now
				}
				switch {
				case l.end == 0 && a.now-first >= 5*minute:
					closed, first = a.now, 0
					a.openWindow(l, a.now-5_000_000)
					a.listWindow(l)
				case l.end != 0 && a.now-closed >= tc.upload:
					a.commit(l)
				}
				for a.retain() {
				}
			}
			if (a.lost > 0) != tc.loses || a.objects == 0 {
				t.Errorf("%d records in objects, %d lost", a.objects, a.lost)
			}
			for _, other := range a.sinks[1:] {
				other.started = false
			}
			a.finish()
			a.run.close()
		})
	}
}

// retentionOptions returns the options of a queue: retentionSeconds, maxWaitTimeSeconds, and the
// cap of a hold; 0 = not set.
func retentionOptions(retention, maxWait, hold int64) []command.Option {
	options := []command.Option{
		{Number: command.OptRetentionEnabled, Type: command.TypeBool, Bool: true},
		{Number: command.OptRetentionSeconds, Type: command.TypeInt, Int: retention},
		{Number: command.OptMaxWaitTimeSeconds, Type: command.TypeInt, Int: maxWait},
	}
	if hold > 0 {
		options = append(options,
			command.Option{Number: command.OptRetentionSinkHold, Type: command.TypeString, Str: "default"},
			command.Option{Number: command.OptRetentionSinkHoldMaxSeconds, Type: command.TypeInt, Int: hold})
	}
	return options
}
