package auth

import (
	"context"
	"crypto/subtle"
	"fmt"
	"runtime"

	"github.com/pgproxy/pgproxy/internal/host/cpulimit"
)

// maxCheckIterations limits the SCRAM iteration count for checking a plaintext password, so that one check
// takes at most tens of milliseconds. Without it, any user could stall other logins by giving their own role
// a verifier with two billion iterations. PostgreSQL's default is 4096.
const maxCheckIterations = 1 << 17

// hasher limits how many SCRAM key derivations run concurrently, so that a flood of logins cannot starve
// sessions of CPU time. Deriving the keys from a plaintext password typically takes 4096 HMAC rounds, or at
// least a millisecond.
type hasher struct {
	slots chan struct{}
}

func newHasher(atOnce int) *hasher {
	if atOnce <= 0 {
		atOnce = max(1, runtime.GOMAXPROCS(0)/2)
	}
	return &hasher{slots: make(chan struct{}, atOnce)}
}

// check verifies a plaintext password against the user's verifier, like PostgreSQL's plain_crypt_verify. It
// returns a credential for backend logins, or nil if the password is wrong. It returns an error if the
// verifier has more than maxCheckIterations iterations, if ctx ends or the client leaves while it waits for its
// turn, or if the keys cannot be derived.
func (h *hasher) check(ctx context.Context, v Verifier, user, password string) (cred *Credential, err error) {
	switch v.Kind {
	case VerifierMD5:
		if subtle.ConstantTimeCompare([]byte(md5Verifier(password, user)), []byte(v.MD5)) != 1 {
			return nil, nil
		}
		return NewPasswordCredential(password), nil
	case VerifierSCRAM:
		if v.SCRAM.Iterations > maxCheckIterations {
			return nil, fmt.Errorf("the verifier of %q has %d iterations, but the limit for checking a plaintext password is %d; use method scram-sha-256 instead",
				user, v.SCRAM.Iterations, maxCheckIterations)
		}
		if err := cpulimit.Wait(ctx, h.slots); err != nil {
			return nil, err
		}
		defer func() { <-h.slots }()
		keys, err := deriveKeys(password, v.SCRAM.Salt, v.SCRAM.Iterations)
		if err != nil {
			return nil, err
		}
		if subtle.ConstantTimeCompare(keys.ServerKey[:], v.SCRAM.ServerKey[:]) != 1 {
			return nil, nil
		}
		cred = NewPasswordCredential(password)
		cred.hasher = h
		cred.cacheKeys(keys)
		return cred, nil
	case VerifierNone:
	}
	return nil, nil
}
