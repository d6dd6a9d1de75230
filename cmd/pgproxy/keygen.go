package main

import (
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// secretLength is the length of a new secret in bytes. It matches the length of the keys that are derived
// from it.
const secretLength = 32

// keygenCommand implements pgproxy keygen, which prints a new secret in the one-line format of secret files.
type keygenCommand struct {
	Stdout io.Writer
}

func newKeygenCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "keygen",
		Short: "Generate a secret for watchdog.secret_file or pcp.token_file",
		Long: `Print a new random secret of 32 bytes in base64. Use it for watchdog.secret_file, which must be
the same on all members, or for pcp.token_file. Store it in a file that only the user that
pgproxy runs as can read.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c := keygenCommand{Stdout: cmd.OutOrStdout()}
			return c.Run()
		},
	}
}

// Run prints the secret.
func (c *keygenCommand) Run() error {
	if _, err := fmt.Fprintln(c.Stdout, newSecret()); err != nil {
		return fmt.Errorf("print secret: %w", err)
	}
	return nil
}

// newSecret returns a random secret in base64.
func newSecret() string {
	var secret [secretLength]byte
	rand.Read(secret[:]) // crypto/rand.Read crashes the process instead of returning an error
	return base64.StdEncoding.EncodeToString(secret[:])
}
