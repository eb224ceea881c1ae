package s3client

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"queen/internal/testutil/fakes3"
)

func TestWriteWithoutADefiniteAnswerIsRemembered(t *testing.T) {
	for name, c := range map[string]struct {
		rule         fakes3.Rule
		isUnanswered bool
	}{
		"stored":        {rule: fakes3.Rule{}},
		"refused":       {rule: fakes3.Rule{Status: 403, Code: "AccessDenied"}},
		"gateway":       {rule: fakes3.Rule{Status: 504, Times: 1}, isUnanswered: true},
		"lost response": {rule: fakes3.Rule{Disconnect: fakes3.BeforeResponse, Times: 1}, isUnanswered: true},
		"cancelled":     {rule: fakes3.Rule{Delay: time.Minute}, isUnanswered: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b := newTestBucket(t, fakes3.Options{}, nil)
				u := &Unanswered{Now: time.Now, Deadline: 2 * time.Minute}
				b.s3.Script(c.rule)
				ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
				defer cancel()
				_ = b.WithUnanswered(u).Put(ctx, "a", "text/plain", []byte("1"))

				if got := u.Remaining("a"); (got > time.Minute) != c.isUnanswered || u.Remaining("b") != 0 {
					t.Errorf("the write may arrive for %v, and one of another key for %v", got, u.Remaining("b"))
				}
				time.Sleep(u.Deadline)
				if got := u.Remaining("a"); got != 0 {
					t.Errorf("after the deadline, it may arrive for %v", got)
				}
			})
		})
	}
}

func TestManyUnansweredWritesAreNotForgotten(t *testing.T) {
	u := &Unanswered{Now: func() time.Time { return time.Unix(1, 0) }, Deadline: time.Minute}
	for i := range 3 * maxUnansweredKeys {
		u.noteFailure(&Error{Op: OpPut, Key: fmt.Sprint(i)})
	}
	if u.Remaining("0") != time.Minute || len(u.keys) > maxUnansweredKeys {
		t.Errorf("the first write may arrive for %v, and %d keys are stored", u.Remaining("0"), len(u.keys))
	}
}
