// Package privileges lets a process that starts as root continue as another user, and explains the
// errors of a user who lacks access to a file.
package privileges

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// User is a numeric user and group. The container image has no user database.
type User struct{ UID, GID int }

// ParseUser parses UID:GID, such as 65532:65532.
func ParseUser(text string) (User, error) {
	user, group, _ := strings.Cut(text, ":")
	uid, userErr := strconv.ParseUint(user, 10, 31)
	gid, groupErr := strconv.ParseUint(group, 10, 31)
	if userErr != nil || groupErr != nil {
		return User{}, fmt.Errorf("%q is not a numeric user and group, such as 65532:65532", text)
	}
	return User{UID: int(uid), GID: int(gid)}, nil
}

func (u User) String() string { return fmt.Sprintf("%d:%d", u.UID, u.GID) }

// Drop makes all threads of the process run as u, for good. The process must run as root. It keeps its
// supplementary groups, such as those of `docker run --group-add`, except for root's group.
func Drop(u User) error {
	groups, err := os.Getgroups()
	if err != nil {
		return err
	}
	if err := syscall.Setgroups(slices.DeleteFunc(groups, func(gid int) bool { return gid == 0 })); err != nil {
		return os.NewSyscallError("setgroups", err)
	}
	if err := syscall.Setgid(u.GID); err != nil {
		return os.NewSyscallError("setgid", err)
	}
	return os.NewSyscallError("setuid", syscall.Setuid(u.UID))
}

// Explain adds a remedy to an error that says that a file is inaccessible or read-only. For a lack of
// permissions, the remedy names the user of this process. Any other error is returned unchanged.
func Explain(err error) error {
	failure, ok := errors.AsType[*fs.PathError](err)
	switch {
	case ok && errors.Is(failure, syscall.EACCES):
		return fmt.Errorf("%w (Queen runs as user %d, who needs access to that path; "+
			"if it is a directory for Queen's data, run `chown -R %s` on it)",
			err, os.Geteuid(), User{UID: os.Geteuid(), GID: os.Getegid()})
	case ok && errors.Is(failure, syscall.EROFS):
		return fmt.Errorf("%w (mount a volume there that user %d may write to, or use another directory)",
			err, os.Geteuid())
	}
	return err
}
