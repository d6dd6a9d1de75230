// Package certfile reads certificates of authorities, and tells when certificate files were
// replaced, so that new ones are taken without a restart. It watches nothing.
package certfile

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"time"

	"github.com/pgproxy/pgproxy/internal/inputlimit"
)

// Stamps tell whether up to three files were replaced, or others have taken their place: they differ then.
type Stamps [3]struct {
	path  string
	mtime time.Time
	size  int64
}

// StampsOf looks at files, of which those without a name are left out.
func StampsOf(paths ...string) (s Stamps, err error) {
	for i, path := range paths {
		if path == "" {
			continue
		}
		info, err := os.Stat(path)
		if err != nil {
			return s, err
		}
		s[i].path, s[i].mtime, s[i].size = path, info.ModTime(), info.Size()
	}
	return s, nil
}

// Expiry tells when the certificate of a file ends. As with Current, the last one counts while the file is missing or holds none.
// It is for one goroutine at a time.
type Expiry struct {
	path string
	last *x509.Certificate // nil: the file has never held one
}

// Soon returns when the first certificate of a file ends, if that is soon: in less than a week, and a fifth of its life.
func (e *Expiry) Soon(path string, now time.Time) (end time.Time, soon bool) {
	if path != e.path {
		*e = Expiry{path: path}
	}
	text, _ := inputlimit.ReadFile(path, inputlimit.MaxFile) // whoever uses the file reports its faults
	if block, _ := pem.Decode(text); block != nil {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			e.last = c
		}
	}
	c := e.last
	if c == nil {
		return end, false
	}
	return c.NotAfter, c.NotAfter.Sub(now) < min(7*24*time.Hour, c.NotAfter.Sub(c.NotBefore)/5)
}

// LoadPool reads the certificates of authorities.
func LoadPool(path string) (*x509.CertPool, error) {
	pem, err := inputlimit.ReadFile(path, inputlimit.MaxFile)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s: no certificate in it", path)
	}
	return pool, nil
}

// LoadKeyPair is tls.LoadX509KeyPair for files of bounded size.
func LoadKeyPair(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := inputlimit.ReadFile(certFile, inputlimit.MaxFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := inputlimit.ReadFile(keyFile, inputlimit.MaxFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}
