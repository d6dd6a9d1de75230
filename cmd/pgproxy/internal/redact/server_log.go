package redact

import (
	"bytes"
	"context"
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
)

// serverMessages lists the beginnings of the server's messages that a report may have. The rest of a message is dropped.
// A word in capitals stands for a value of the form in serverValues.
const serverMessages = `starting PostgreSQL VERSION
database system is ready to accept (?:read.only )?connections
database system is shut down
database system was (?:shut down|shut down in recovery|interrupted while in recovery|interrupted while in recovery at log time|interrupted; last known up)(?: at)? TIME
database system (?:shutdown )?was interrupted
database system was not properly shut down; automatic recovery in progress
received (?:smart|fast|immediate) shutdown request
abnormal database system shutdown
aborting startup due to startup process failure
shutting down due to startup process failure
shutting down because "?restart_after_crash"? is off
entering standby mode
starting (?:archive|point-in-time|backup) recovery
redo (?:starts|done) at LSN
redo is not required
consistent recovery state reached at LSN
last completed transaction was at log time TIME
started streaming WAL from primary at LSN on timeline NUMBER
replication terminated by primary server
terminating walreceiver (?:due to timeout|process due to administrator command)
terminating walsender process due to replication timeout
requested WAL segment [0-9A-F]{24} has already been removed
received promote request
selected new timeline ID: NUMBER
new target timeline is NUMBER
new timeline NUMBER forked off current database system timeline NUMBER before current recovery point LSN
requested timeline NUMBER is not a child of this server's history
archive recovery complete
recovery aborted because of insufficient parameter settings
could not locate a valid checkpoint record
PROCESS \(PID NUMBER\) (?:was terminated by signal|exited with exit code) NUMBER
terminating any other active server processes
all server processes terminated; reinitializing
issuing SIGKILL to recalcitrant children`

var serverValues = strings.NewReplacer(
	"VERSION", `\d{1,2}(?:\.\d{1,3}|(?:beta|rc)\d|devel)`, "LSN", `[0-9A-F]{1,8}/[0-9A-F]{1,8}`, "NUMBER", `\d{1,10}`, "TIME", logTime,
	"PROCESS", `(?:(?:server|startup|archiver|checkpointer|background writer|WAL (?:writer|receiver|summarizer)|autovacuum launcher|slot sync worker) process|`+
		`client backend|autovacuum worker|walsender|io worker|background worker)`,
	"\n", "|",
)

const logTime = `\d{4}-\d\d-\d\d \d\d:\d\d:\d\d(?:\.\d{1,6})?(?: ?[+-]\d\d(?::?\d\d)?| [A-Z]{3,5}\b)?`

var (
	serverMessage = sync.OnceValue(func() *regexp.Regexp {
		return regexp.MustCompile(`^(?:[0-9A-Z]{5}: )?(` + serverValues.Replace(serverMessages) + `)`) // log_error_verbosity can add a SQLSTATE.
	})
	// linePrefix matches the time at the start of a line. The rest of log_line_prefix may name a client.
	linePrefix = regexp.MustCompile(`^\W{0,2}(` + logTime + `)`)
	// workerName matches the name of a background worker, which an extension chooses.
	workerName = regexp.MustCompile(`^(background worker) "[^"]*"`)
)

// logBlock is the number of bytes that ServerLog reads at a time.
const logBlock = 1 << 20

// ServerLog returns the last n of the serverMessages in the files of a server log, which are given newest first. It
// also returns the time and well-known cause of each PANIC. The first line says so if the search was incomplete.
func ServerLog(ctx context.Context, files []string, n int) string {
	var lines []string
	note := ""
	for _, path := range files {
		found, err := lastServerLines(ctx, path, n-len(lines))
		if lines = append(found, lines...); len(lines) >= n || ctx.Err() != nil {
			note = "(the list is cut off; the server log has the earlier lines)\n"
			break
		} else if err != nil {
			note = "(a file of the server log cannot be read: " + onlyCauses(err.Error()) + ")\n"
		}
	}
	if len(lines) == 0 && note == "" {
		return "(no file of the server log has a known message; the server may log to the journal, or in another format or language)\n"
	}
	// The files of the collector and of standard error overlap in time.
	if !slices.ContainsFunc(lines, func(line string) bool { return !linePrefix.MatchString(line) }) {
		slices.SortStableFunc(lines, func(x, y string) int { return strings.Compare(linePrefix.FindString(x), linePrefix.FindString(y)) })
	}
	return note + strings.Join(lines[max(0, len(lines)-n):], "")
}

// lastServerLines searches a file from its end, until it has found at least n lines or ctx ends.
func lastServerLines(ctx context.Context, path string, n int) (lines []string, err error) {
	file, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	buffer := make([]byte, logBlock)
	for end := info.Size(); end > 0 && len(lines) < n && ctx.Err() == nil; {
		start := max(0, end-logBlock)
		block := buffer[:end-start]
		if _, err := file.ReadAt(block, start); err != nil {
			return lines, err
		}
		if end = start; start > 0 { // The first line has begun in the previous block.
			partial, rest, _ := bytes.Cut(block, []byte("\n"))
			if block = rest; len(rest) > 0 {
				end += int64(len(partial)) + 1
			}
		}
		var found []string
		for line := range strings.Lines(string(block)) {
			if kept := harmlessServerLine(line); kept != "" {
				found = append(found, kept)
			}
		}
		lines = append(found, lines...)
	}
	return lines, nil
}

// harmlessServerLine returns the time, the severity and the listed part of the message in a line, or "". Only the first
// severity of a line counts, because a statement can quote one. A line that begins with a tab continues a message.
func harmlessServerLine(line string) string {
	prefix, message, found := strings.Cut(line, ":  ")
	if !found || line[0] == '\t' {
		return ""
	}
	severities := []string{"LOG", "FATAL", "PANIC"}
	i := slices.IndexFunc(severities, func(severity string) bool { return strings.HasSuffix(prefix, severity) })
	if i < 0 || strings.HasPrefix(message, "statement: ") || strings.HasPrefix(message, "duration: ") { // These can be most of the log.
		return ""
	}
	if m := serverMessage().FindStringSubmatch(workerName.ReplaceAllString(message, "$1")); m != nil {
		message = m[1]
	} else if severities[i] == "PANIC" {
		message = onlyCauses(message)
	} else {
		return ""
	}
	at := ""
	if m := linePrefix.FindStringSubmatch(prefix); m != nil {
		at = m[1] + " "
	}
	return fmt.Sprintf("%s%s:  %s\n", at, severities[i], message)
}
