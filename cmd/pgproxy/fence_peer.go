package main

import (
	"errors"
	"os"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/failover/drbd"
)

// newFencePeerCommand returns the fence-peer handler. DRBD runs it as root before this host continues to
// write without its peer.
func newFencePeerCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "fence-peer",
		Short: "DRBD handler: decide whether this host may write without its peer",
		Long: `Decide whether this host may continue to write after DRBD has lost the connection to its peer.
Do not run this command yourself. Configure it as a handler in the DRBD resource:

    handlers { fence-peer "/usr/bin/pgproxy fence-peer"; }

Exit status:
  4  a majority of the members has recorded that the peer's disk is outdated
  1  there is no such record; DRBD keeps writes frozen until pgproxy resumes them`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resource, err := handlerResource()
			if err != nil {
				return err
			}
			alone, err := drbd.Client{Socket: drbd.Socket}.MayGoAlone(cmd.Context(), resource)
			if err != nil {
				return err // DRBD treats exit status 1 as no decision and keeps I/O frozen
			}
			return exitStatus(drbd.FenceCode(alone))
		},
	}
}

// newUnfencePeerCommand returns the unfence-peer handler. DRBD runs it as root after it has resynchronized
// the peer's disk.
func newUnfencePeerCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "unfence-peer",
		Short: "DRBD handler: report that the peer's disk is up to date again",
		Long: `Notify pgproxy that DRBD has resynchronized the peer's disk. Do not run this command yourself.
Configure it as a handler in the DRBD resource:

    handlers { unfence-peer "/usr/bin/pgproxy unfence-peer"; }

The pgproxy on this host then checks the disks immediately. If both are up to date, it records
that in the cluster state, and the other host can take over again.`,
		RunE: func(cmd *cobra.Command, _ []string) error {
			resource, err := handlerResource()
			if err != nil {
				return err
			}
			return drbd.Client{Socket: drbd.Socket}.Unfence(cmd.Context(), resource)
		},
	}
}

// handlerResource returns the name of the resource for which DRBD has run a handler (drbd.conf(5), handlers).
func handlerResource() (string, error) {
	if resource := os.Getenv("DRBD_RESOURCE"); resource != "" {
		return resource, nil
	}
	return "", usageError{errors.New("DRBD_RESOURCE is not set: this command must be run by DRBD as a handler")}
}
