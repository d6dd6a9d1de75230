package rig

import (
	"errors"
	"fmt"
	"os/exec"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// Credential is a secret of which each host has a copy in a file.
type Credential string

// The credentials.
const (
	MonitorPassword     Credential = "monitor"
	ReplicationPassword Credential = "replication"
	MembersSecret       Credential = "secret"
)

func (h *Host) credentialFile(which Credential) string { return h.dir + "." + string(which) }

// newSecret returns a new value of watchdog.secret_file.
func (c *Cluster) newSecret() (string, error) {
	secret, err := exec.Command(c.binary(), "keygen").Output()
	if err != nil {
		return "", fmt.Errorf("make the members' secret: %w", err)
	}
	return string(secret), nil
}

// writeCredentials writes the right value of each credential to the host's files.
func (h *Host) writeCredentials() error {
	return errors.Join(h.RestoreCredential(MonitorPassword), h.RestoreCredential(ReplicationPassword), h.RestoreCredential(MembersSecret))
}

// RestoreCredential writes the right value to the host's file.
func (h *Host) RestoreCredential(which Credential) error {
	values := map[Credential]string{
		MonitorPassword:     h.c.passwords[pgserver.MonitorUser] + "\n",
		ReplicationPassword: h.c.passwords[pgserver.ReplUser] + "\n",
		MembersSecret:       h.c.secret,
	}
	return h.c.bin.WriteFile(h.credentialFile(which), values[which])
}

// SpoilCredential writes a wrong value to the host's file. pgproxy reads passwords at a reload, and the members'
// secret at its start.
func (h *Host) SpoilCredential(which Credential) error {
	wrong, err := h.c.newSecret() // it is a valid password, too
	if err != nil {
		return err
	}
	return h.c.bin.WriteFile(h.credentialFile(which), wrong)
}
