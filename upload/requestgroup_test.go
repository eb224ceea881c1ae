package upload

import (
	"context"
	"errors"
	"testing"
)

// hookContext runs hook right after the first call to Err.
type hookContext struct {
	context.Context
	hook func()
}

func (b *hookContext) Err() error {
	err := b.Context.Err()
	if f := b.hook; f != nil {
		b.hook = nil
		f()
	}
	return err
}

// A PUT may fail at the very moment when the group checks whether it has to wait. That PUT must not
// count as sent, or the manifest would list a missing object.
func TestFailureDuringWaitIsReported(t *testing.T) {
	for name, wait := range map[string]func(p *requestGroup) error{
		"idle":     (*requestGroup).waitIdle,
		"capacity": func(p *requestGroup) error { return p.waitForCapacity(1) },
	} {
		p := newRequestGroup(t.Context(), mib, maxRequests)
		errDenied := errors.New("rejected")
		p.addHeld(1)
		fail := func() { // the same steps as in requestGroup.start
			p.cancel(errDenied)
			p.addHeld(-1)
			p.finished <- struct{}{}
		}
		hooked := &hookContext{p.ctx, fail}
		p.ctx = hooked

		if err := wait(p); !errors.Is(err, errDenied) {
			t.Errorf("%s: %v", name, err)
		}
		p.stop()
	}
}
