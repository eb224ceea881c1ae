package lake

import (
	"context"
	"errors"
	"math"
	"net/http"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"queen/broker/client"
	"queen/internal/adminclient"
	"queen/internal/brokerhttp"
)

func TestTargetSelectsPrefix(t *testing.T) {
	env := []string{
		"QUEEN_S3_ENDPOINT=http://127.0.0.1:1", "QUEEN_S3_REGION=r", "QUEEN_S3_ACCESS_KEY=a", "QUEEN_S3_SECRET_KEY=s",
		"QUEEN_S3_BUCKET=other", "QUEEN_S3_PREFIX=root", "QUEEN_S3_QUEUES=orders",
		"PORT=x", "QUEEN_RAFT_PEERS=x", // settings of the broker are not read
	}
	for target, want := range map[string]string{
		"s3://lake": "root", "s3://lake/": "root", "s3://lake/a/b/": "a/b", "dir": "root",
	} {
		l, err := new(lakeFlags).open(&cobra.Command{}, env, []string{target})
		if err != nil || l.options.Prefix != want {
			t.Errorf("%s: %+v %v", target, l, err)
		}
	}

	l, err := new(lakeFlags).open(&cobra.Command{}, env, nil)
	if err != nil || l.location.Bucket != "other" || l.options.Prefix != "root" {
		t.Errorf("without a target: %+v %v", l, err)
	}
	if l, err := new(lakeFlags).open(&cobra.Command{}, env, []string{""}); err == nil {
		t.Errorf("an empty target opens %s", l.target)
	}
}

func TestReplaySaysHowToContinueOnlyIfThatHelps(t *testing.T) {
	r := &replayer{Broker: &adminclient.Client{Conn: new(brokerhttp.Conn)}, From: 1, To: math.MaxInt64}
	const hint = "again with --from 1970-01-01T00:00:00.000001Z"
	interrupted, cancel := context.WithCancel(t.Context())
	cancel()
	for _, err := range []error{
		explainReplay(interrupted, r, "q", context.Canceled),
		explainReplay(t.Context(), r, "q", &client.Error{Status: http.StatusServiceUnavailable}),
	} {
		if !strings.HasSuffix(err.Error(), hint) {
			t.Error(err)
		}
	}
	if err := explainReplay(t.Context(), r, "q", errors.New("refused")); err.Error() != "refused" {
		t.Error(err)
	}
}
