package privileges

import (
	"errors"
	"io/fs"
	"strings"
	"syscall"
	"testing"
)

// Drop needs root and cannot be undone, so TestDockerRunsNoCommandAsRoot in test/deploy tests it.

func TestUserAndGroupMustBeNumbers(t *testing.T) {
	if u, err := ParseUser("65532:7"); err != nil || u != (User{UID: 65532, GID: 7}) {
		t.Errorf("got %v, %v", u, err)
	}
	for _, text := range []string{"", "1", "1:", "queen:1", "-1:1", "1:4294967295"} {
		if u, err := ParseUser(text); err == nil {
			t.Errorf("%q is accepted as %v", text, u)
		}
	}
}

func TestOnlyErrorsOfAccessGetARemedy(t *testing.T) {
	for cause, remedy := range map[syscall.Errno]string{
		syscall.EACCES: "chown -R",
		syscall.EROFS:  "mount a volume",
		syscall.ENOENT: "",
	} {
		err := &fs.PathError{Op: "open", Path: "/data", Err: cause}
		got := Explain(err)
		added := strings.TrimPrefix(got.Error(), err.Error())
		if !errors.Is(got, cause) || !strings.Contains(added, remedy) || (added == "") != (remedy == "") {
			t.Errorf("got %q, want the remedy %q", got, remedy)
		}
	}
}
