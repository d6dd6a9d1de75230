package agent

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"os"
	"path/filepath"
	"testing"

	"github.com/pgproxy/pgproxy/internal/host/certfile"
	"github.com/pgproxy/pgproxy/internal/postgres/libpq"
	"github.com/pgproxy/pgproxy/internal/testing/pgtest/fake"
)

// TestWatchCertificate checks that the replication options decide whether a certificate is verified and watched.
func TestWatchCertificate(t *testing.T) {
	ca, other := fake.NewAuthority(t), fake.NewAuthority(t)
	config := &tls.Config{Certificates: []tls.Certificate{ca.Pair("db")}} // expires in an hour
	server := fake.NewServer(t, func(conn net.Conn) { _ = tls.Server(conn, config).Handshake() })
	for options, want := range map[string]string{
		"sslmode=require":                                       "not watched",
		"sslmode=require sslrootcert=" + ca.File:                "watched",
		"sslmode=verify-ca host=other sslrootcert=" + ca.File:   "watched",
		"sslmode=verify-full sslrootcert=" + ca.File:            "watched",
		"sslmode=verify-ca sslrootcert=" + other.File:           "rejected",
		"sslmode=verify-full host=other sslrootcert=" + ca.File: "rejected",
	} {
		cfg, err := libpq.ParseConfig("host=db user=repl " + options)
		if err != nil {
			t.Fatal(err)
		}
		var w certfile.Watch
		watchCertificate(&w, "h1", cfg.TLSConfig)
		conn, err := (&tls.Dialer{Config: cfg.TLSConfig}).DialContext(t.Context(), "tcp", server.Address)
		got := "rejected"
		if err == nil {
			_ = conn.Close()
			if got = "watched"; len(w.Faults()) == 0 {
				got = "not watched"
			}
		} else if !certfile.Rejected(err) {
			got = err.Error()
		}
		if got != want {
			t.Errorf("with %s, the certificate is %s, want %s", options, got, want)
		}
	}
}

// TestSystemRootsNeedHostName checks that verify-ca without a root certificate verifies the host name. Anyone can get a
// certificate that the system's roots accept.
func TestSystemRootsNeedHostName(t *testing.T) {
	t.Setenv("HOME", t.TempDir())
	config := &tls.Config{Certificates: []tls.Certificate{fake.NewAuthority(t).Pair("stranger")}}
	server := fake.NewServer(t, func(conn net.Conn) { _ = tls.Server(conn, config).Handshake() })
	cfg, err := libpq.ParseConfig("host=db user=repl sslmode=verify-ca")
	if err != nil {
		t.Fatal(err)
	}
	watchCertificate(new(certfile.Watch), "h1", cfg.TLSConfig)
	_, err = (&tls.Dialer{Config: cfg.TLSConfig}).DialContext(t.Context(), "tcp", server.Address)
	if _, ok := errors.AsType[x509.HostnameError](err); !ok {
		t.Errorf("the handshake returns %v, want a rejected host name", err)
	}
}

// TestReplicationRoleHasCertificate checks that the checks of pg_hba.conf know whether the role has a client certificate.
func TestReplicationRoleHasCertificate(t *testing.T) {
	ca, empty, home := fake.NewAuthority(t), t.TempDir(), t.TempDir()
	cert, key := ca.Files("repl")
	named := "sslcert=" + cert + " sslkey=" + key
	defaults := filepath.Join(home, ".postgresql")
	if err := os.Mkdir(defaults, 0o700); err != nil {
		t.Fatal(err)
	}
	ca.Issue("repl", filepath.Join(defaults, "postgresql.crt"), filepath.Join(defaults, "postgresql.key"))
	for _, test := range []struct {
		home, options string
		want          bool
	}{
		{empty, "sslmode=require", false},
		{empty, named, true},
		{empty, named + " sslmode=disable", false},
		{empty, named + " sslcertmode=disable", false},
		{home, "sslmode=require", true},
	} {
		t.Setenv("HOME", test.home)
		a := &Agent{cfg: Config{Replication: ReplicationConfig{Options: test.options}}}
		if role, _ := a.roles(); role.Certificate != test.want {
			t.Errorf("with %s and HOME=%s, Certificate is %t, want %t", test.options, test.home, role.Certificate, test.want)
		}
	}
}
