package rig

import (
	"cmp"
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"path/filepath"
	"time"
)

// keyBits makes a handshake cost a member far more than its client, which shares the machine's CPUs.
const keyBits = 4096

func (c *Cluster) certificateFile() string { return filepath.Join(c.o.Dir, "tls.pem") }

// listenTLS returns the value of listen.tls.
func (c *Cluster) listenTLS() string {
	if !c.o.TLS {
		return "{mode: disable}"
	}
	return fmt.Sprintf("{cert_file: %s, key_file: %[1]s}", c.certificateFile())
}

// writeCertificate writes a self-signed certificate and its key into one file.
func (c *Cluster) writeCertificate() error {
	key, err := rsa.GenerateKey(rand.Reader, cmp.Or(c.o.KeyBits, keyBits))
	if err != nil {
		return fmt.Errorf("generate TLS key: %w", err)
	}
	template := &x509.Certificate{NotBefore: time.Now(), NotAfter: time.Now().AddDate(1, 0, 0)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return fmt.Errorf("create certificate: %w", err)
	}
	return c.bin.WriteFile(c.certificateFile(), string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))+
		string(pem.EncodeToMemory(&pem.Block{Type: "RSA PRIVATE KEY", Bytes: x509.MarshalPKCS1PrivateKey(key)})))
}
