package main

import (
	"errors"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
)

// caCommand implements pgproxy ca, which prints the certificate of the cluster's CA.
type caCommand struct {
	ConfigFile     string
	Stdout, Stderr io.Writer
}

func newCACommand() *cobra.Command {
	var c caCommand
	cmd := &cobra.Command{
		Use:   "ca",
		Short: "Print the CA certificate with which clients verify the cluster",
		Long: `Print the certificate of the cluster's CA in PEM format. Give the file to your clients as
sslrootcert, with sslmode=verify-full:

    sudo pgproxy ca >ca.crt

The certificate is public, and is the same on all hosts. It depends only on the secret in
listen.tls.ca_secret_file, so it stays valid when you rotate the cluster secret. If that file has
two secrets, the command prints both CAs. pgproxy does not need to be running.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			c.Stdout, c.Stderr = cmd.OutOrStdout(), cmd.ErrOrStderr()
			return c.Run()
		},
	}
	cmd.Flags().StringVarP(&c.ConfigFile, "config", "c", serviceConfigFile, "path of the configuration file")
	return cmd
}

// Run prints the certificates. It ignores errors in the other files that the configuration names.
func (c *caCommand) Run() error {
	f, err := readConfig(c.ConfigFile)
	if err != nil {
		return err
	}
	if f.Config == nil {
		return f.Faults
	}
	t := f.Config.Listen.TLS
	switch {
	case t.CASecretFile == "" && t.CertFile != "":
		return fmt.Errorf("pgproxy presents the certificate in %s, so clients need the CA that has signed it; "+
			`to use a CA of the cluster instead, see "The cluster's CA" in security.md`, t.CertFile)
	case t.CASecretFile == "":
		return errors.New(`listen.tls.ca_secret_file is not set, so pgproxy offers no TLS; see "The cluster's CA" in security.md`)
	}
	authorities, err := member.ReadAuthorities(t.CASecretFile)
	if err != nil {
		return fmt.Errorf("read listen.tls.ca_secret_file as root or as the user that runs pgproxy: %w", err)
	}
	if !t.Issued() {
		fmt.Fprintln(c.Stderr, "warning: this host does not use the CA, because listen.tls has a cert_file or the mode disable")
	}
	for _, a := range authorities {
		if _, err := c.Stdout.Write(a.PEM()); err != nil {
			return fmt.Errorf("print the certificate: %w", err)
		}
	}
	return nil
}
