package main

import (
	"errors"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup"
)

func newFormCommand() *cobra.Command {
	var c setup.Form
	cmd := &cobra.Command{
		Use:   "form ADDRESS... --secret-file FILE",
		Short: "Form a cluster with the same command on every host",
		Long: `Form a cluster of the hosts with the given IP addresses. Run the same command as root on all of
them, in any order. Once all have proved that they know the secret and belong to no cluster, one
runs "pgproxy init", and the others run "pgproxy join". The one server with user data becomes the
primary, or else the first one in the list.

On a member, the command changes nothing. It fails after --wait if a listed host has never joined,
but not if a member is down. On a reinstalled host, it joins in place of the lost member. After an
interruption, run it again.`,
		Example: `  pgproxy form 10.77.0.11 10.77.0.12 10.77.0.13 --vip 10.77.0.100/24 --secret-file form.secret`,
		Args:    cobra.ArbitraryArgs,
		RunE: func(cmd *cobra.Command, args []string) error {
			switch c.Hosts = args; {
			case c.SecretFile == "":
				return usageError{errors.New("--secret-file is missing; make one with pgproxy keygen, and copy it to all hosts")}
			case c.Wait <= 0:
				return usageError{errors.New("--wait must be positive")}
			}
			if err := c.ParseHosts(); err != nil {
				return usageError{err}
			}
			completeInit(&c.Init)
			return c.Run(cmd.Context())
		},
	}
	flags := cmd.Flags()
	flags.StringVar(&c.SecretFile, "secret-file", "", "file with a secret from pgproxy keygen")
	flags.StringSliceVar(&c.Witnesses, "witness", nil, "address of a host without a server; can be repeated")
	flags.DurationVar(&c.Wait, "wait", 10*time.Minute, "how long to wait for the other hosts")
	addInitFlags(flags, &c.Init)
	return withDialog(cmd, &c.Dialog)
}
