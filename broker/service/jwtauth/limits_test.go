package jwtauth

import (
	"bytes"
	"crypto/rand"
	"crypto/rsa"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/rs/zerolog"
)

func TestTimesThatOverflowAreRejected(t *testing.T) {
	opts := testOptions()
	opts.Secret = sharedSecret
	v := New(opts)
	for _, claim := range []string{"exp", "nbf", "iat"} {
		for _, value := range []json.Number{"1e30", "-1e30", "1e999", "9223372036854775807", "9223372000000000000"} {
			_, err := v.Verify(sign(t, "HS256", []byte(sharedSecret), nil, fields{claim: value}))
			if err != ErrTimeRange {
				t.Errorf("%s=%s: %v", claim, value, err)
			}
		}
	}
}

func TestPrincipalExpiresWithItsToken(t *testing.T) {
	opts := testOptions()
	opts.Secret = sharedSecret
	opts.ClockSkew = 30 * time.Second
	p, err := New(opts).Verify(sign(t, "HS256", []byte(sharedSecret), nil, fields{"exp": now + 60}))
	if err != nil || p.Expires.Unix() != now+90 {
		t.Errorf("expires at %v, %v", p.Expires, err)
	}
}

func TestShortRSAKeyOfJWKSIsIgnored(t *testing.T) {
	weak, err := rsa.GenerateKey(rand.Reader, 1024)
	if err != nil {
		t.Fatal(err)
	}
	provider := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintf(w, `{"keys":[{"kty":"RSA","kid":"weak","e":"AQAB","n":%q},{"kty":"OKP","crv":"Ed25519","x":%q}]}`,
			encode(weak.N.Bytes()), encode(edKey(1)[32:]))
	}))
	defer provider.Close()

	var logs bytes.Buffer
	opts := testOptions()
	opts.JWKSURL = provider.URL
	opts.Log = zerolog.New(&logs)
	v := New(opts)

	for _, header := range []fields{{"kid": "weak"}, nil} {
		if _, err := v.Verify(sign(t, "RS256", weak, header, nil)); err == nil {
			t.Errorf("a token with the header %v was accepted", header)
		}
	}
	if _, err := v.Verify(sign(t, "EdDSA", edKey(1), nil, nil)); err != nil {
		t.Errorf("the other key: %v", err)
	}
	if !strings.Contains(logs.String(), `key \"weak\": it has 1024 bits`) {
		t.Errorf("log: %s", &logs)
	}
}
