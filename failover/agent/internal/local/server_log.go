package local

import (
	"cmp"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pgproxy/pgproxy/internal/host/run"
	"github.com/pgproxy/pgproxy/internal/postgres/pgconf"
)

// logFile returns the path of the server log. It prefers agent.log_file, and then the log file of the Debian
// cluster, which is rotated and does not fill the disk of data_dir. The fallback is a file in the agent's
// directory.
func (s *Server) logFile() string {
	log := s.LogFile()
	if file := s.ConfigFile(); log == "" && isDebianCluster(file) {
		log = debianLogFile(file)
	}
	// Use the log file only if it is writable. logrotate may have created it for another user.
	if log != "" && writable(log) {
		return log
	}
	return s.StateFile("postgresql.log")
}

// maxLogFiles limits the result of LogFiles.
const maxLogFiles = 8

// LogFiles returns the newest files of the server log, newest first. They include the file that logrotate has last put
// aside, and those of logging_collector.
func (s *Server) LogFiles() []string {
	paths := []string{s.logFile(), s.logFile() + ".1"}
	if settings, _ := s.FileSettings(); pgconf.IsOn(settings["logging_collector"]) { // After an error, the result has what could be read.
		dir := cmp.Or(settings["log_directory"], "log")
		if !filepath.IsAbs(dir) {
			dir = filepath.Join(s.DataDir(), dir)
		}
		// The directory may be shared with other programs.
		prefix, _, _ := strings.Cut(cmp.Or(settings["log_filename"], "postgresql-"), "%")
		entries, _ := os.ReadDir(dir) // The files are then missing from the result.
		for _, e := range entries {
			if strings.HasPrefix(e.Name(), strings.TrimSuffix(prefix, ".log")) {
				paths = append(paths, filepath.Join(dir, e.Name()))
			}
		}
	}
	modified := make(map[string]time.Time)
	for _, path := range paths {
		if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() && info.Size() > 0 {
			modified[path] = info.ModTime()
		}
	}
	paths = slices.SortedFunc(maps.Keys(modified), func(x, y string) int { return modified[y].Compare(modified[x]) })
	return paths[:min(len(paths), maxLogFiles)]
}

// fatalMessagesSince returns the last three fatal messages that were written to the server log after the
// given file offset. It skips lines that contain a string in ignore. If it finds no message, it returns the
// last lines, which may be in another language, a reference to the server log, and false.
func (s *Server) fatalMessagesSince(size int64, ignore []string) (text string, found bool) {
	content, err := os.ReadFile(s.logFile())
	if err != nil || int64(len(content)) < size {
		return "see the server log", false
	}
	if faults := fatalMessages(string(content[size:]), ignore); len(faults) > 0 {
		return strings.Join(faults[max(0, len(faults)-3):], "; "), true
	}
	lines := slices.DeleteFunc(strings.Split(strings.ToValidUTF8(string(content[size:]), "?"), "\n"), func(line string) bool { return containsAny(line, ignore) })
	last := run.LastLines(timeAndProcess.ReplaceAllString(strings.Join(lines, "\n"), ""), 4)
	return strings.TrimPrefix(last+"; see the server log "+s.logFile(), "; "), false
}

// timeAndProcess matches the usual prefix of a line in the server log, which would make each attempt's error a new one.
var timeAndProcess = regexp.MustCompile(`(?m)^[\d-]+ [\d:.]+ \S+ \[[\d-]+\]:? `)

func containsAny(line string, texts []string) bool {
	return slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(line, text) })
}

// fatalMessages returns the FATAL and PANIC messages in a server log, with their DETAIL and without the line
// prefix. It skips lines that contain a string in ignore.
func fatalMessages(log string, ignore []string) []string {
	var messages []string
	fatal := false
	for line := range strings.Lines(log) {
		line = strings.TrimSpace(line)
		at := max(strings.Index(line, "FATAL:"), strings.Index(line, "PANIC:"))
		detail := strings.Index(line, "DETAIL:")
		switch {
		case at >= 0:
			if fatal = !containsAny(line, ignore); fatal {
				messages = append(messages, line[at:])
			}
		case detail >= 0 && fatal:
			messages[len(messages)-1] += " " + line[detail:]
			fatal = false
		}
	}
	return messages
}

func fileSize(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}
