package auth

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
)

func TestNoPasswordCheckAfterClientHasLeftTheQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx := cpulimit.WithClient(t.Context(), func() bool { return true })
		h, v := newHasher(1), Verifier{Kind: VerifierSCRAM, SCRAM: verifierOf(t, "secret")}
		hash := func() error { _, err := h.check(ctx, v, "alice", "secret"); return err }
		if err := hash(); err != nil {
			t.Errorf("without a wait, check() = %v, want nil", err)
		}
		directory := &ldapDirectory{slots: h.slots, timeout: time.Minute, servers: []string{"127.0.0.1"}, port: "0"}
		for name, check := range map[string]func() error{
			"hash": hash,
			"LDAP": func() error { return directory.verify(ctx, Directory{}, "alice", "secret") },
		} {
			h.slots <- struct{}{}
			time.AfterFunc(time.Second, func() { <-h.slots })
			if err := check(); !errors.Is(err, cpulimit.ErrLeft) {
				t.Errorf("%s: the result after a wait is %v, want %v", name, err, cpulimit.ErrLeft)
			}
		}
	})
}
