// Package osuser looks up the names of operating system users.
package osuser

import (
	"context"
	"os/exec"
	"os/user"
	"strconv"
	"strings"
	"time"
)

// lookupTimeout is the timeout for getent, which may query a directory service.
const lookupTimeout = 5 * time.Second

// Name returns the name of the user with the given ID, or "" if the lookup fails. Without cgo, package
// os/user reads only /etc/passwd. For other users, such as those from sssd, LDAP or winbind, Name runs
// getent(1), which follows nsswitch.conf.
func Name(uid uint32) string {
	id := strconv.FormatUint(uint64(uid), 10)
	if u, err := user.LookupId(id); err == nil {
		return u.Username
	}
	ctx, cancel := context.WithTimeout(context.Background(), lookupTimeout)
	defer cancel()
	out, err := exec.CommandContext(ctx, "getent", "passwd", id).Output()
	if err != nil {
		return ""
	}
	name, _, _ := strings.Cut(string(out), ":")
	return name
}
