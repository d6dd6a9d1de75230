package rig

import (
	"errors"
	"fmt"
	"os/exec"

	"github.com/pgproxy/pgproxy/internal/testing/pgserver"
)

// Credential names a secret that each host stores in a file.
type Credential string

// The secrets that every host has.
const (
	MonitorPassword     Credential = "monitor"
	ReplicationPassword Credential = "replication"
	MembersSecret       Credential = "secret"
)

func (h *Host) credentialFile(which Credential) string { return h.dir + "." + string(which) }

// newSecret generates a value for watchdog.secret_file with pgproxy keygen.
func (c *Cluster) newSecret() (string, error) {
	secret, err := exec.Command(c.binary(), "keygen").Output()
	if err != nil {
		return "", fmt.Errorf("make the members' secret: %w", err)
	}
	return string(secret), nil
}

// writeCredentials writes the correct value of every credential to the host's files.
func (h *Host) writeCredentials() error {
	return errors.Join(h.RestoreCredential(MonitorPassword), h.RestoreCredential(ReplicationPassword), h.RestoreCredential(MembersSecret))
}

// RestoreCredential writes the correct value of a credential to the host's file.
func (h *Host) RestoreCredential(which Credential) error {
	values := map[Credential]string{
		MonitorPassword:     h.c.passwords[pgserver.MonitorUser] + "\n",
		ReplicationPassword: h.c.passwords[pgserver.ReplUser] + "\n",
		MembersSecret:       h.c.secret,
	}
	return h.c.bin.WriteFile(h.credentialFile(which), values[which])
}

// SpoilCredential writes a wrong value to the host's file for a credential. pgproxy reads passwords on a
// reload, and the cluster secret at startup.
func (h *Host) SpoilCredential(which Credential) error {
	wrong, err := h.c.newSecret() // also usable as a password
	if err != nil {
		return err
	}
	return h.c.bin.WriteFile(h.credentialFile(which), wrong)
}
