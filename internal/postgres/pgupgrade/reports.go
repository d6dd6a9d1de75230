package pgupgrade

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// outputDirectory is the directory in the new data directory that has the logs and reports of pg_upgrade.
const outputDirectory = "pg_upgrade_output.d"

// These limit the part of a log or a report that an error includes.
const (
	maxErrorLines = 6
	maxLineLength = 300
)

var (
	// errorLine matches the lines of a log that explain a failure. A server logs a wrong setting with the severity LOG.
	errorLine = regexp.MustCompile(`(?m)(?:ERROR:|FATAL:|PANIC:|STATEMENT:|from TOC entry|LOG:  (?:unrecognized|invalid|syntax error|.* not supported)).*|^pg_dump\w*: (?:error|detail):.*`)
	// rejectedSetting matches the name of a setting in an error.
	rejectedSetting = regexp.MustCompile(`ERROR:.* parameter ("[\w.]+")`)
	// dumpedDatabase matches the name of the database in the log of pg_upgrade's call of pg_dump.
	dumpedDatabase = regexp.MustCompile(`(?m)^command: .*/pg_dump" .*?dbname=(.*?)'? >> `)
	// checkResult matches a line of pg_upgrade's log with the result of a check.
	checkResult = regexp.MustCompile(`(?m)^\S.* (?:ok|warning|notice|fatal)$`)
	reportFile  = regexp.MustCompile(`/\S+\.txt`)
)

// errorsIn returns the first errors in a log.
func errorsIn(log string) string {
	// pg_upgrade tries to start the live server, to find out whether it runs.
	lines := slices.DeleteFunc(errorLine.FindAllString(log, -1), func(line string) bool { return strings.Contains(line, `lock file "postmaster.pid"`) })
	// pg_restore sends all settings of a database and of its roles as one command.
	if m := rejectedSetting.FindStringSubmatch(log); m != nil && !strings.Contains(log, "STATEMENT:") {
		lines = append(lines, regexp.MustCompile(`ALTER .* SET `+regexp.QuoteMeta(m[1])+` .*`).FindAllString(log, -1)...)
	}
	return summarize(lines)
}

// summarize joins the first lines of a list.
func summarize(lines []string) string {
	var kept []string
	for _, line := range lines {
		if line = strings.TrimSpace(line); len(line) > maxLineLength {
			line = strings.ToValidUTF8(line[:maxLineLength], "") + "..."
		}
		if len(kept) == maxErrorLines {
			return strings.Join(append(kept, "and more"), "; ")
		} else if line != "" {
			kept = append(kept, line)
		}
	}
	return strings.Join(kept, "; ")
}

// upgradeLogs returns the logs of pg_upgrade in a data directory whose names match a pattern.
func upgradeLogs(data, pattern string) (logs []string) {
	paths, _ := filepath.Glob(filepath.Join(data, outputDirectory, "*", "log", pattern)) // CheckPaths rules out a malformed pattern.
	for _, path := range paths {
		logs = append(logs, readText(path))
	}
	return logs
}

// upgradeWarnings returns the warnings of pg_upgrade, according to its files in a data directory.
func upgradeWarnings(data string) (warnings []string) {
	log := strings.Join(upgradeLogs(data, "pg_upgrade_internal.log"), "")
	messages := checkResult.Split(log, -1)
	for i, result := range checkResult.FindAllString(log, -1) {
		if strings.HasSuffix(result, "warning") {
			warnings = append(warnings, withReport(messages[i+1]))
		}
	}
	return warnings
}

// withReport returns a message of pg_upgrade as one line. If it names a file with a list of objects, it ends with that list.
func withReport(message string) string {
	if at := reportFile.FindStringIndex(message); at != nil {
		list := summarize(strings.Split(readText(message[at[0]:at[1]]), "\n"))
		message = strings.Replace(message[:at[0]], " is in the file:", ":", 1) + list
	}
	return strings.Join(strings.Fields(message), " ")
}

// upgradeFailure explains why pg_upgrade has failed, according to its files in a data directory. It returns "" if they
// do not tell.
func upgradeFailure(data string) string {
	messages := checkResult.Split(strings.Join(upgradeLogs(data, "pg_upgrade_internal.log"), ""), -1)
	if last := messages[len(messages)-1]; reportFile.MatchString(last) {
		return withReport(last[max(strings.Index(last, "Your installation"), 0):])
	}
	for _, log := range upgradeLogs(data, "pg_upgrade_dump_*.log") {
		if text, database := errorsIn(log), dumpedDatabase.FindStringSubmatch(log); text != "" && database != nil {
			return "in the database " + database[1] + ": " + text
		}
	}
	return errorsIn(strings.Join(upgradeLogs(data, "*.log"), "\n"))
}

// readText returns the content of a file, or "" if it cannot be read.
func readText(path string) string {
	text, _ := os.ReadFile(path)
	return string(text)
}
