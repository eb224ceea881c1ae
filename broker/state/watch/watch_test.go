package watch_test

import (
	"testing"

	"queen/broker/state/watch"
)

func TestNotificationsReachOnlyTheirWaiters(t *testing.T) {
	var registry watch.Registry
	a, b := watch.Key{Queue: "a"}, watch.Key{Queue: "b"}
	waiters := []*watch.Waiter{registry.Watch(a), registry.Watch(a, b), registry.Watch(b)}
	expect := func(want string) {
		t.Helper()
		got := []byte("...")
		for i, w := range waiters {
			select {
			case <-w.C:
				got[i] = 'x'
			default:
			}
		}
		if string(got) != want {
			t.Errorf("woken: %s, want %s", got, want)
		}
	}

	registry.NotifyAll(watch.Key{Queue: "a", Partition: "p"})
	expect("...")
	registry.NotifyAll(b)
	expect(".xx")

	registry.NotifyOne(a)
	expect("x..")
	registry.NotifyOne(a)
	expect(".x.")

	waiters[0].Stop()
	registry.NotifyOne(a)
	expect(".x.")
	waiters[1].Stop()
	registry.NotifyOne(a)
	expect("...")
}
