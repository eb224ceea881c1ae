package api

import (
	"bytes"
	"encoding/json"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"queen/broker/service"
)

// TestDocAPI checks docs/reference/api.md against a broker: each request on the page must get the
// response shown, in that order, and the page must list every error code.
func TestDocAPI(t *testing.T) {
	text, err := os.ReadFile("../../docs/reference/api.md")
	if err != nil {
		t.Fatal(err)
	}
	page := string(text)

	f := newFixture(t, nil)
	exchanges := regexp.MustCompile("(?s)```http\n(.*?)\n\n(\\d+)\n(.*?)```").FindAllStringSubmatch(page, -1)
	if fences := strings.Count(page, "```http\n"); len(exchanges) != fences || fences == 0 {
		t.Errorf("%d of %d blocks are an exchange: request line, body, an empty line, status, response",
			len(exchanges), fences)
	}

	for _, e := range exchanges {
		line, body, _ := strings.Cut(e[1], "\n")
		method, target, _ := strings.Cut(line, " ")
		w := f.do(method, target, []byte(body))
		if got := fmt.Sprint(w.Code); got != e[2] || !equalJSON(t, w.Body.Bytes(), []byte(e[3])) {
			t.Errorf("%s: response differs from the page:\n%s\n%s", line, got, w.Body)
		}
	}

	table := "| code | status | |\n|---|---|---|\n"
	for _, code := range service.Codes() {
		table += fmt.Sprintf("| `%s` | %d | %s |\n", code, statusOf(code), service.NewError(code, "").Text)
	}
	if !strings.Contains(page, "\n"+table+"\n") {
		t.Errorf("the page's table of codes has to be\n%s", table)
	}
}

// equalJSON compares two JSON texts, except for the space between tokens.
func equalJSON(t *testing.T, a, b []byte) bool {
	t.Helper()
	var x, y bytes.Buffer
	if err := json.Compact(&x, a); err != nil {
		t.Errorf("response %s: %v", a, err)
	}
	if err := json.Compact(&y, b); err != nil {
		t.Errorf("the page: %s: %v", b, err)
	}
	return bytes.Equal(x.Bytes(), y.Bytes())
}
