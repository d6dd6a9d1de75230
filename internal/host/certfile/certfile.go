// Package certfile loads TLS certificates and detects when their files change, so that pgproxy can use new
// certificates without a restart. It checks the files on demand and does not watch them. It also finds the
// certificates that are about to expire, in files (Expiry) and in handshakes (Watch).
package certfile

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"os"
	"slices"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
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

// Expiry tracks when the certificate in a file, or one of its issuers in that file, expires. While the file is
// missing or invalid, Expiry uses the last certificates that it read, as Current does. It is not safe for concurrent
// use.
type Expiry struct {
	path string
	last []*x509.Certificate // last chain read from path; nil if there has been none
}

// Soon returns "PATH until TIME" if the certificate has less than a week and also less than a fifth of its lifetime
// left. If that is true of an issuer, the text begins with "a CA in". Otherwise Soon returns "".
func (e *Expiry) Soon(path string, now time.Time) string {
	if path != e.path {
		*e = Expiry{path: path}
	}
	// Read errors are reported by the code that loads the certificate.
	text, _ := ReadPEM(path)
	if chain := parseChain(text); chain != nil {
		e.last = chain
	}
	c := expiring([][]*x509.Certificate{e.last}, now)
	if c == nil {
		return ""
	}
	if c != e.last[0] {
		path = "a CA in " + path
	}
	return path + " until " + formatTime(c.NotAfter)
}

// parseChain returns the first certificate in a PEM file, followed by its issuers in that file. Of several versions
// of an issuer, it takes the one that expires last.
func parseChain(text []byte) (chain []*x509.Certificate) {
	rest := parseAll(text)
	for next := 0; next >= 0 && len(rest) > 0; {
		c := rest[next]
		chain = append(chain, c)
		rest = slices.DeleteFunc(rest, func(other *x509.Certificate) bool { return bytes.Equal(other.RawSubject, c.RawSubject) })
		slices.SortStableFunc(rest, func(a, b *x509.Certificate) int { return b.NotAfter.Compare(a.NotAfter) })
		next = slices.IndexFunc(rest, func(issuer *x509.Certificate) bool {
			return bytes.Equal(issuer.RawSubject, c.RawIssuer) && c.CheckSignatureFrom(issuer) == nil
		})
	}
	return chain
}

// ReadPEM reads a PEM file without the byte order marks that Windows tools write. OpenSSL skips such a mark, so
// PostgreSQL accepts the file, but package pem would skip the block that follows.
func ReadPEM(path string) ([]byte, error) {
	text, err := inputlimit.ReadFile(path, inputlimit.MaxFile)
	return bytes.ReplaceAll(text, []byte("\ufeff"), nil), err
}

// parseAll returns the valid certificates in a PEM file.
func parseAll(text []byte) (all []*x509.Certificate) {
	for block, text := pem.Decode(text); block != nil; block, text = pem.Decode(text) {
		if c, err := x509.ParseCertificate(block.Bytes); err == nil {
			all = append(all, c)
		}
	}
	return all
}

// LastRootExpires describes the last root CA in a file, if all of them are about to expire. Otherwise it returns "",
// also for a file that it cannot read. It is for files that another program uses, so that the CAs in use are unknown.
func LastRootExpires(path string, now time.Time) string {
	text, _ := ReadPEM(path)
	var roots [][]*x509.Certificate
	for _, c := range parseAll(text) {
		if bytes.Equal(c.RawSubject, c.RawIssuer) {
			roots = append(roots, []*x509.Certificate{c})
		}
	}
	if c := expiring(roots, now); c != nil {
		return describe(c) + " is valid only until " + formatTime(c.NotAfter)
	}
	return ""
}

// LoadPool reads a PEM file of CA certificates.
func LoadPool(path string) (*x509.CertPool, error) {
	pem, err := ReadPEM(path)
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
	cert, err := ReadPEM(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := ReadPEM(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	return tls.X509KeyPair(cert, key)
}
