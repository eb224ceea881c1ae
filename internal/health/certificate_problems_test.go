package health

import (
	"encoding/json"
	"testing"

	"queen/internal/base/tlsfiles"
	"queen/internal/testutil/certtest"
)

func TestSkippedStepOfACARotationIsReported(t *testing.T) {
	oldCA, newCA := certtest.New(t), certtest.New(t)
	status := func(signer *certtest.Authority, trusted ...*certtest.Authority) (s tlsfiles.Status) {
		cert, key := signer.Node(t, "node")
		s = trusted[0].Open(t, cert, key).Status()
		for _, ca := range trusted[1:] {
			s.CAs = append(s.CAs, ca.Open(t, cert, key).Status().CAs...)
		}
		return s
	}

	before, prepared := status(oldCA, oldCA), status(oldCA, oldCA, newCA)
	moved, done := status(newCA, oldCA, newCA), status(newCA, newCA)
	for _, c := range []struct {
		nodes [3]tlsfiles.Status
		want  string
	}{
		{[3]tlsfiles.Status{prepared, before, before}, ""},
		{[3]tlsfiles.Status{moved, prepared, prepared}, ""},
		{[3]tlsfiles.Status{done, moved, {}}, ""},
		{[3]tlsfiles.Status{moved, before, before},
			"Node 1: the CA of its certificate is missing on node 2 and node 3."},
		{[3]tlsfiles.Status{done, moved, prepared}, "Node 3: the CA of its certificate is missing on node 1."},
	} {
		reports := make([]nodeReport, len(c.nodes))
		for i, s := range c.nodes {
			sent, _ := json.Marshal(nodeReport{Node: Node{ID: i + 1}, Certificates: []tlsfiles.Status{s}})
			if err := json.Unmarshal(sent, &reports[i]); err != nil {
				t.Fatal(err)
			}
		}

		got := ""
		if p := certificateProblems(reports)[problemKey{cause: CauseCertificateUntrusted}]; p != nil {
			got = p.Detail
		}
		if got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}
