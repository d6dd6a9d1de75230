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
		Short: "Tell DRBD whether this host may go on without the other one",
		Long: `Tell DRBD whether this host may go on without the other one. DRBD calls it by itself, when its
configuration names it: handlers { fence-peer "/usr/bin/pgproxy fence-peer"; }. It ends with 4 if a
majority has recorded that the other disk is out of date, and otherwise with 1, which leaves writes
frozen until pgproxy lets them go on.`,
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
		Short: "Tell pgproxy that DRBD has brought the other disk up to date",
		Long: `Tell pgproxy that DRBD has brought the other disk up to date. DRBD calls it by itself, when its
configuration names it: handlers { unfence-peer "/usr/bin/pgproxy unfence-peer"; }. The pgproxy of
this host then looks at the disks at once. If both are up to date it has that recorded, and the
other host may take over again.`,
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
	return "", usageError{errors.New("DRBD_RESOURCE is not set: this command is for DRBD to call")}
}
