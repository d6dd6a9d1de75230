package certfile

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"
)

// Fault describes a certificate that is about to expire, or that has failed verification.
type Fault struct {
	Peer     string    // the other end of the connection
	Rejected bool      // true if the verification has failed
	Text     string    // what is wrong; it stays the same while the fault does
	Since    time.Time // time of the first handshake with this Text
	seen     time.Time // time of the last one
}

// forgetAfter is how long a Fault lasts if there is no further handshake with its peer.
const forgetAfter = 24 * time.Hour

// Watch remembers the peers whose last handshake showed a Fault. Only the chains that a verification has built
// count, so a certificate that is merely listed in a file of CAs never causes a Fault. The zero value is ready to
// use, and is safe for concurrent use.
type Watch struct {
	// Lasting keeps a Fault although no further handshake is recorded.
	Lasting bool

	mu struct {
		sync.Mutex
		faults map[string]Fault // by peer
	}
}

// Note records the result of a handshake with peer: the verified chains, or the error. Without chains and an error,
// nothing depends on the peer's certificate, so its Fault ends. Note ignores errors other than a failed verification.
func (w *Watch) Note(peer string, chains [][]*x509.Certificate, err error) {
	now := time.Now()
	f := Fault{Peer: peer, Rejected: err != nil, Since: now, seen: now}
	if err != nil {
		if f.Text = rejection(err, now); f.Text == "" {
			return
		}
	} else if c := expiring(chains, now); c != nil {
		f.Text = describe(c) + " is valid only until " + formatTime(c.NotAfter)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	switch old := w.mu.faults[peer]; {
	case f.Text == "":
		delete(w.mu.faults, peer)
		return
	case f.Text == old.Text:
		f.Since = old.Since
	case w.mu.faults == nil:
		w.mu.faults = make(map[string]Fault)
	}
	w.mu.faults[peer] = f
}

// Forget ends the Fault of peer.
func (w *Watch) Forget(peer string) { w.Note(peer, nil, nil) }

// Reset ends all faults.
func (w *Watch) Reset() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.mu.faults = nil
}

// Faults returns the current faults, sorted by peer.
func (w *Watch) Faults() []Fault {
	w.mu.Lock()
	defer w.mu.Unlock()
	maps.DeleteFunc(w.mu.faults, func(_ string, f Fault) bool { return !w.Lasting && time.Since(f.seen) >= forgetAfter })
	return slices.SortedFunc(maps.Values(w.mu.faults), func(a, b Fault) int { return cmp.Compare(a.Peer, b.Peer) })
}

// Verify verifies the certificates that a server has presented, without regard to its name, and returns all valid
// chains. presented must not be empty.
func Verify(presented []*x509.Certificate, roots *x509.CertPool) ([][]*x509.Certificate, error) {
	opts := x509.VerifyOptions{Roots: roots, Intermediates: x509.NewCertPool()}
	for _, cert := range presented[1:] {
		opts.Intermediates.AddCert(cert)
	}
	return presented[0].Verify(opts)
}

// Rejected reports whether err means that this process has failed to verify a peer's certificate.
func Rejected(err error) bool {
	_, ok := errors.AsType[*tls.CertificateVerificationError](err)
	return ok
}

// rejection describes a failed verification, and returns "" for any other error. Unlike the error, the text does
// not contain the current time.
func rejection(err error, now time.Time) string {
	failed, ok := errors.AsType[*tls.CertificateVerificationError](err)
	if !ok {
		return ""
	}
	invalid, ok := errors.AsType[x509.CertificateInvalidError](failed.Err)
	switch {
	case !ok || invalid.Reason != x509.Expired:
		return fmt.Sprintf("%.200s", failed.Err)
	case now.Before(invalid.Cert.NotBefore):
		return describe(invalid.Cert) + " is not valid before " + formatTime(invalid.Cert.NotBefore)
	}
	return describe(invalid.Cert) + " expired at " + formatTime(invalid.Cert.NotAfter)
}

// describe names a certificate within its chain. It omits the subject of a peer's own certificate, because the host
// name of a webhook may be a secret.
func describe(c *x509.Certificate) string {
	if !c.IsCA || len(c.DNSNames) > 0 {
		return "the certificate"
	}
	return fmt.Sprintf("the CA certificate %.64q", cmp.Or(c.Subject.CommonName, c.Subject.String()))
}

func formatTime(t time.Time) string { return t.UTC().Format(time.DateTime) + " UTC" }

// expiring returns the certificate whose expiry will soon end the last of the chains. It returns nil if some chain
// has no certificate that expires soon, because one valid chain is enough.
func expiring(chains [][]*x509.Certificate, now time.Time) (last *x509.Certificate) {
	for _, chain := range chains {
		var first *x509.Certificate
		for _, c := range chain {
			if expiresSoon(c, now) && (first == nil || c.NotAfter.Before(first.NotAfter)) {
				first = c
			}
		}
		if first == nil {
			return nil
		}
		if last == nil || first.NotAfter.After(last.NotAfter) {
			last = first
		}
	}
	return last
}

// expiresSoon reports whether c has less than a week and also less than a fifth of its lifetime left.
func expiresSoon(c *x509.Certificate, now time.Time) bool {
	return c.NotAfter.Sub(now) < min(7*24*time.Hour, c.NotAfter.Sub(c.NotBefore)/5)
}
