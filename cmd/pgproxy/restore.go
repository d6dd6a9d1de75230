package main

import (
	"context"
	"errors"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/restore"
)

func newRestoreCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "restore",
		Short: "Return the cluster to an earlier time, from a backup",
		Long: `Run these commands as root on the primary's host, or on any server's host if there is no primary.
pgproxy keeps running on all hosts. You can repeat each command after an interruption.`,
		Example: `  sudo pgproxy restore begin
  sudo -u postgres pgbackrest --stanza=main --type=time --target='2026-12-22 14:05:00+00' restore
  sudo pgproxy restore try
  sudo pgproxy restore accept
  sudo pgproxy restore finish`,
		RunE: func(*cobra.Command, []string) error {
			return usageError{errors.New("give one of begin, try, accept, cancel and finish; see pgproxy restore --help")}
		},
	}
	var r restore.Command
	add := func(name string, step func(context.Context) error, short, long string) *cobra.Command {
		sub := &cobra.Command{Use: name, Short: short, Long: long, Args: noArgs, RunE: func(cmd *cobra.Command, _ []string) error {
			r.Stdin, r.Stdout = cmd.InOrStdin(), cmd.OutOrStdout()
			return r.Do(cmd.Context(), step)
		}}
		cmd.AddCommand(sub)
		return sub
	}
	begin := add("begin", r.Begin, "Stop the servers, and make room for a backup",
		`Keep clients out, stop all servers, and move this host's data aside. The primary first archives its
remaining WAL, and the command names any that is missing. Then restore the files with your backup tool.

To try another target, run the command again. It then deletes the restored files.`)
	try := add("try", r.Try, "Recover the restored files, and pause for an inspection",
		`Replay the WAL up to the recovery target that your backup tool has set, or else to the end of the
archive, and print the time of the last replayed commit. The server gets this host's configuration.
It stays in recovery, archives nothing, and listens only on its socket, for "pgproxy server psql".

The command refuses files that the backup tool has not finished. If the recovery lacks WAL of the
cluster, it says how much, and names the first missing file.`)
	try.Flags().Uint32Var(&r.Timeline, "timeline", 0, "recover along this timeline instead of the cluster's")
	try.Flags().BoolVar(&r.Unlock, "unlock", false, "end the recovery of a paused attempt without accepting it, which releases its locks")
	try.MarkFlagsMutuallyExclusive("timeline", "unlock")
	accept := add("accept", r.Accept, "Make the recovered data the cluster's",
		`Promote the recovered server to an unused timeline, and admit clients. The other servers are then
rebuilt in place. This host keeps its old data, but the restore can no longer be canceled.`)
	accept.Flags().BoolVar(&r.AcceptLoss, "accept-loss", false, "accept an attempt although it lacks archived WAL, or has missed the cluster's timeline")
	cancel := add("cancel", r.Cancel, "Go back to the cluster as it was",
		`Delete the restored files, put this host's old data back, and start the servers. End the backup tool
first, because it would overwrite the old data.`)
	cancel.Flags().BoolVar(&r.HostIsLost, "host-is-lost", false, "on another host: detach the server that was being restored, and continue with the others")
	finish := add("finish", r.Finish, "Delete the data from before the restore",
		`Delete the directories that this host has kept since the accepted restores.`)
	for _, sub := range []*cobra.Command{begin, accept, cancel, finish} {
		r.AddFlags(sub.Flags())
	}
	return cmd
}
