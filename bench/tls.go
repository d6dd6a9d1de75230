package main

import (
	"context"
	"errors"
	"fmt"
	"os/exec"
)

// encryption describes a system's use of TLS. Each workload decides whether its clients ask for TLS.
type encryption struct {
	RSA       bool // true for a certificate with RSA 2048 instead of ECDSA P-256
	ToServers bool // true if the proxy requires TLS from the servers; the case needs the setup offerTLS
}

// createCertificate writes server.crt and server.key into dir, and gives them to the owner of dir.
func (e encryption) createCertificate(ctx context.Context, dir string) error {
	const script = `openssl req -x509 -newkey $1 -nodes -subj /CN=h -keyout server.key -out server.crt &&
		chown --reference=. server.key server.crt`
	key := "ec -pkeyopt ec_paramgen_curve:P-256"
	if e.RSA {
		key = "rsa:2048"
	}
	cmd := exec.CommandContext(ctx, "sh", "-c", script, "sh", key)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("create a certificate: %w: %s", err, out)
	}
	return nil
}

// offerTLS is a setup that makes the servers accept TLS.
func offerTLS(ctx context.Context, b *testbed) (undo func() error, err error) {
	for _, s := range b.Servers {
		err = errors.Join(err, encryption{}.createCertificate(ctx, s.DataDir))
	}
	return func() error { return b.set(context.WithoutCancel(ctx), "ssl = off") }, errors.Join(err, b.set(ctx, "ssl = on"))
}
