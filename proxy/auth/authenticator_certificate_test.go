package auth

import (
	"crypto/tls"
	"errors"
	"strings"
	"testing"
)

// TestFailedVerificationIsNamed checks that a client learns of a rejected server certificate, without its details.
func TestFailedVerificationIsNamed(t *testing.T) {
	const named = "the server's certificate fails verification"
	for _, tt := range []struct {
		err        error
		unverified bool
		want       string
	}{
		{&tls.CertificateVerificationError{Err: errors.New("it is for db.example.test")}, false, named},
		{errRoleUnknown, true, named},
		{errRoleUnknown, false, ErrNoServer.Error()},
	} {
		x := Exchange{auth: &Authenticator{directory: Directory{Unverified: func() bool { return tt.unverified }}}}
		if got := x.authQueryError(t.Context(), tt.err).Message; !strings.HasSuffix(got, tt.want) {
			t.Errorf("for %q with Unverified %t, the message is %q, want the reason %q", tt.err, tt.unverified, got, tt.want)
		}
	}
}

// TestRestoreIsNamed checks that a restore takes precedence over the last fault of the stopped servers.
func TestRestoreIsNamed(t *testing.T) {
	yes := func() bool { return true }
	x := Exchange{auth: &Authenticator{directory: Directory{Unverified: yes, Restoring: yes}}}
	if got := x.authQueryError(t.Context(), errRoleUnknown); !strings.HasSuffix(got.Message, "a restore is under way") || !strings.Contains(got.Hint, "restore accept") {
		t.Errorf("the error is %q with the hint %q, want the restore and its next step", got.Message, got.Hint)
	}
}
