package setup

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"os"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"time"
)

// logTail is the number of bytes at the end of a server log that are searched for messages.
const logTail = 1 << 20

// readLog returns the end of a server log, but nothing before the offset. It returns "" if the file cannot be read.
func (s *Server) readLog(path string, offset int64) string {
	var text []byte
	_ = s.Owner.As(func() error {
		f, err := os.Open(path)
		if err != nil {
			return err
		}
		defer f.Close()
		text, err = io.ReadAll(io.NewSectionReader(f, max(offset, sizeOf(path)-logTail), logTail))
		return err
	})
	return string(text)
}

func sizeOf(path string) int64 {
	if info, err := os.Stat(path); err == nil {
		return info.Size()
	}
	return 0
}

// watchLogs returns a function that returns what the server has logged since this call, in files or in the journal.
func (s *Server) watchLogs(ctx context.Context) func() string {
	settings, _ := s.settings() // The server reports that error itself.
	files := func() []string {
		return append(s.Owner.glob(absoluteFrom(s.DataDirectory, cmp.Or(settings["log_directory"], "log")), "*"), s.startLog())
	}
	began, sizes := time.Now(), map[string]int64{}
	for _, file := range files() {
		sizes[file] = sizeOf(file)
	}
	return func() (text string) {
		for _, file := range files() {
			text += s.readLog(file, sizes[file])
		}
		if s.Unit != "" && serverErrors(text) == "" {
			text, _ = execute(exec.CommandContext(ctx, "journalctl", "-q", "-o", "cat", "-n", "200", "-u", s.Unit, fmt.Sprintf("--since=@%d", began.Unix())))
		}
		return text
	}
}

var serverError = regexp.MustCompile(`(FATAL|PANIC|ERROR|Error): .*(\n.*(DETAIL|HINT): .*)*|(last completed transaction|invalid value|unrecognized configuration|syntax error) .*`)

// serverErrors returns the last errors in a server log, each after a line break. It omits the refusals of clients.
func serverErrors(log string) string {
	found := slices.DeleteFunc(serverError.FindAllString(log, -1), func(m string) bool { return strings.Contains(m, "the database system is ") })
	return strings.Join(append([]string{""}, found[max(0, len(found)-4):]...), "\n")
}
