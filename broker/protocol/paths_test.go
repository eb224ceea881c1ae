package protocol

import "testing"

func TestPathEscapesEachKindOfParameter(t *testing.T) {
	for got, want := range map[string]string{
		Path(TimerPath, "a/b", ":c d?"): "/api/v1/timers/a%2Fb/:c%20d%3F",
		Path(UsagePath, "{x}"):          "/api/cp/clusters/%7Bx%7D/usage",
		Path(SeekPath, "g", "unused"):   "/api/v1/consumer-groups/g/subscription",
	} {
		if got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	}
}
