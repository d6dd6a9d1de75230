// Package certfile loads TLS certificates and detects when their files change, so that pgproxy can use new
// certificates without a restart. It checks the files on demand and does not watch them.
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

// Stamps records the path, modification time and size of up to three files. Two Stamps differ if a file was
// modified or a path changed.
type Stamps [3]struct {
	path  string
	mtime time.Time
	size  int64
}

// StampsOf returns the current Stamps of the given files. It skips empty paths.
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

// Expiry tracks when the certificate in a file expires. While the file is missing or invalid, Expiry uses the
// last certificate that it read, as Current does. It is not safe for concurrent use.
type Expiry struct {
	path string
	last *x509.Certificate // last certificate read from path; nil if there has been none
}

// Soon returns the expiry time of the first certificate in the file. soon is true if the remaining time is
// less than a week and also less than a fifth of the certificate's lifetime.
func (e *Expiry) Soon(path string, now time.Time) (end time.Time, soon bool) {
	if path != e.path {
		*e = Expiry{path: path}
	}
	// Read errors are reported by the code that loads the certificate.
	text, _ := inputlimit.ReadFile(path, inputlimit.MaxFile)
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

// LoadPool reads a PEM file of CA certificates.
func LoadPool(path string) (*x509.CertPool, error) {
	pem, err := inputlimit.ReadFile(path, inputlimit.MaxFile)
	if err != nil {
		return nil, err
	}
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM(pem) {
		return nil, fmt.Errorf("%s: the file contains no PEM certificate", path)
	}
	return pool, nil
}

// LoadKeyPair is like tls.LoadX509KeyPair, but limits the size of the files.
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
