package main

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/url"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/logqueue"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/member"
	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/redact"
	"github.com/pgproxy/pgproxy/pcp"
	"github.com/pgproxy/pgproxy/pcp/cli"
)

// reportedCommands lists the commands whose output a report has. The commands sessions and routing show statements.
var reportedCommands = []string{"status", "watchdog", "health", "history", "events", "pools", "slots", "config diff"}

const (
	// reportTimeout limits the wait for all parts of a report.
	reportTimeout = 20 * time.Second
	// journalLines is the number of lines that are read from the journal. Most of them may be about clients.
	journalLines = "50000"
)

// reportCommand implements pgproxy report.
type reportCommand struct {
	ConfigFile, Socket string

	mu struct {
		sync.Mutex
		files   map[string]string // contents by name
		missing []string
	}
}

func newReportCommand() *cobra.Command {
	var c reportCommand
	cmd := &cobra.Command{
		Use:   "report [FILE]",
		Short: "Write an archive for a bug report",
		Long: `Write a tar.gz archive with the versions, configuration and last 1,000 log lines of each member
that responds, and the output of status, history, events and related commands. From each server log
it takes the English messages on starts, stops, promotions and crashes. It also has this host's
configuration file and journal, even if pgproxy is down. Run the command as root.

The archive has names and addresses, but no secrets or statements. It omits commands, URLs, the text
of errors, and log lines about clients. Only its owner can read it. FILE must not exist, and is
pgproxy-report-TIME.tar.gz by default.

The command lists the contents, and the parts that it could not get. The exit status is 0 if the
archive was written.`,
		Args: func(cmd *cobra.Command, args []string) error { return noArgs(cmd, args[min(len(args), 1):]) },
		RunE: func(cmd *cobra.Command, args []string) error {
			file := time.Now().UTC().Format("pgproxy-report-20060102-150405.tar.gz")
			if len(args) > 0 {
				file = args[0]
			}
			return c.Run(cmd.Context(), file, cmd.OutOrStdout())
		},
	}
	cmd.Flags().StringVarP(&c.ConfigFile, "config", "c", serviceConfigFile, "path of the configuration file")
	cmd.Flags().StringVar(&c.Socket, "socket", "", "Unix socket of the local member (default pcp.unix_socket)")
	return cmd
}

// Run writes the archive to path, and prints its contents.
func (c *reportCommand) Run(ctx context.Context, path string, stdout io.Writer) error {
	file, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return fmt.Errorf("create the archive: %w", err)
	}
	c.collect(ctx)
	contents := c.contents()
	c.add("contents.txt", contents)
	if err := errors.Join(ctx.Err(), writeArchive(file, c.mu.files), file.Close()); err != nil {
		return errors.Join(fmt.Errorf("write the archive: %w", err), os.Remove(path))
	}
	if _, err := fmt.Fprintf(stdout, "%s\nWrote %s. Read it before you pass it on.\n", contents, path); err != nil {
		return fmt.Errorf("print the contents: %w", err)
	}
	return nil
}

// add records a file of the archive.
func (c *reportCommand) add(name, text string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.files[name] = text
}

// miss records why the archive lacks a part.
func (c *reportCommand) miss(part string, why any) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.missing = append(c.mu.missing, fmt.Sprintf("  %s: %v\n", part, why))
}

func (c *reportCommand) collect(ctx context.Context) {
	ctx, cancel := context.WithTimeoutCause(ctx, reportTimeout, fmt.Errorf("no response within %v", reportTimeout))
	defer cancel()
	c.mu.files = make(map[string]string)
	c.add("local/versions.txt", member.HostVersions(version))
	configured := c.addConfigFile()
	socket := cmp.Or(c.Socket, os.Getenv("PGPROXY_SOCKET"), configured, pcp.DefaultSocket)
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { c.addJournal(ctx) })
	wg.Go(func() { c.addMembers(ctx, socket) })
	for _, command := range reportedCommands {
		wg.Go(func() { c.addOutput(ctx, socket, command) })
	}
}

// addConfigFile returns pcp.unix_socket, or "" if it is unknown.
func (c *reportCommand) addConfigFile() (socket string) {
	f, err := member.ReadConfig(c.ConfigFile)
	switch {
	case err != nil:
		c.miss("this host's configuration", err)
		return ""
	case len(f.Faults) > 0: // a misplaced secret may be in any key
		c.miss("this host's configuration", "the file has errors, which pgproxy check shows")
	default:
		c.add("local/configuration.txt", f.Config.Redacted())
	}
	if f.Config == nil {
		return ""
	}
	return f.Config.PCP.UnixSocket
}

// addJournal adds the log of this host's service, which also has the lines from before its last start.
func (c *reportCommand) addJournal(ctx context.Context) {
	// The unit's journal can also have the server log, which has statements.
	out, err := exec.CommandContext(ctx, "journalctl", "--identifier=pgproxy", "--lines="+journalLines, "--output=cat", "--quiet", "--no-pager").Output()
	switch log := redact.Log(string(out), logqueue.RecentLines); {
	case err != nil:
		c.miss("this host's journal", err)
	case log == "":
		c.miss("this host's journal", "it has no lines of pgproxy that this user may read")
	default:
		c.add("local/journal.txt", log)
	}
}

func (c *reportCommand) addMembers(ctx context.Context, socket string) {
	var report pcp.BugReport
	client, err := pcp.NewClient(pcp.Target{Socket: socket})
	if err == nil {
		defer client.Close()
		report, err = client.BugReport(ctx)
	}
	if err != nil {
		c.miss("all members", err)
	}
	for name, part := range report.Members {
		dir := "members/" + url.PathEscape(name)
		c.add(dir+"/versions.txt", part.Versions)
		c.add(dir+"/configuration.txt", part.Configuration)
		c.add(dir+"/log.txt", redact.Log(part.Log, logqueue.RecentLines)) // Release 1.5.0 hides less.
		if part.ServerLog != "" {
			c.add(dir+"/postgresql.txt", part.ServerLog)
		}
	}
	for name, why := range report.Absent {
		c.miss("member "+name, why)
	}
	if report.Settings != "" {
		c.add("cluster/shared-settings.txt", report.Settings)
	}
}

// addOutput runs an operator command on the public form of the cluster state. Its exit status does not matter, because status fails whenever there is a problem.
func (c *reportCommand) addOutput(ctx context.Context, socket, command string) {
	var stdout, stderr strings.Builder
	status := cli.RunPublic(ctx, version, append(strings.Fields(command), "--socket", socket), &stdout, &stderr)
	if status != exitOK && stdout.Len() == 0 {
		c.miss(command, strings.TrimPrefix(strings.TrimSpace(stderr.String()), "pgproxy: "))
		return
	}
	c.add("cluster/"+strings.ReplaceAll(command, " ", "-")+".txt", stdout.String()+stderr.String())
}

// contents lists the files and the missing parts. It must be called after collect.
func (c *reportCommand) contents() string {
	text := "The archive holds:\n"
	for _, name := range slices.Sorted(maps.Keys(c.mu.files)) {
		text += fmt.Sprintf("  %s (%d lines)\n", name, strings.Count(c.mu.files[name], "\n"))
	}
	if len(c.mu.missing) > 0 {
		text += "It lacks:\n" + strings.Join(slices.Sorted(slices.Values(c.mu.missing)), "")
	}
	return text
}

func writeArchive(to io.Writer, files map[string]string) error {
	compressed := gzip.NewWriter(to)
	archive, now := tar.NewWriter(compressed), time.Now()
	for _, name := range slices.Sorted(maps.Keys(files)) {
		if err := archive.WriteHeader(&tar.Header{Name: "pgproxy-report/" + name, Mode: 0o600, Size: int64(len(files[name])), ModTime: now}); err != nil {
			return err
		}
		if _, err := io.WriteString(archive, files[name]); err != nil {
			return err
		}
	}
	return errors.Join(archive.Close(), compressed.Close())
}
