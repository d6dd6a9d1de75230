package host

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

	"github.com/pgproxy/pgproxy/cmd/pgproxy/internal/setup/hostfs"
	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// logTail is the number of bytes at the end of a server log that are searched for messages.
const logTail = 1 << 20

// ReadLog returns the end of a server log, but nothing before the offset. It returns "" if the file cannot be read.
func (s *Server) ReadLog(path string, offset int64) string {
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

// watchLogs returns a function that returns the messages that may explain a failure since this call, each after a line
// break. It reads the server's files or the journal.
func (s *Server) watchLogs(ctx context.Context) func() string {
	settings, _ := s.Settings() // The server reports that error itself.
	files := func() []string {
		return append(s.Owner.Glob(hostfs.AbsoluteFrom(s.DataDirectory, cmp.Or(settings["log_directory"], "log")), "*"), s.startLog())
	}
	began, sizes := time.Now(), map[string]int64{}
	for _, file := range files() {
		sizes[file] = sizeOf(file)
	}
	explain := ServerErrors
	if !englishLocale.MatchString(settings["lc_messages"]) {
		explain = lastMessages
	}
	return func() string {
		var text, journal string
		for _, file := range files() {
			text += s.ReadLog(file, sizes[file])
		}
		if s.Unit != "" && explain(text) == "" {
			journal, _ = hostfs.Execute(exec.CommandContext(ctx, "journalctl", "-q", "-o", "cat", "-n", "200", "-u", s.Unit, fmt.Sprintf("--since=@%d", began.Unix())))
		}
		return cmp.Or(explain(text), explain(journal), lastMessages(text), lastMessages(journal))
	}
}

// englishLocale matches the values of lc_messages with which the server does not translate its messages.
var englishLocale = regexp.MustCompile(`^(C|POSIX|en)([._]|$)`)

// shownMessages limits the result of lastMessages.
const shownMessages = 10

// lastMessages returns the last lines of a log in any language, each after a line break. It shows a repeated message,
// such as the refusal of a client, only once.
func lastMessages(log string) (text string) {
	seen := map[string]bool{"": true}
	for _, line := range slices.Backward(strings.Split(log, "\n")) {
		_, message, _ := strings.Cut(line, ":  ") // Two spaces follow the severity.
		if message = cmp.Or(message, line); !seen[message] && len(seen) <= shownMessages {
			seen[message], text = true, "\n"+cleantext.Message(line)+text
		}
	}
	return text
}

var serverError = regexp.MustCompile(`(FATAL|PANIC|ERROR|Error): .*(\n.*(DETAIL|HINT): .*)*|(last completed transaction|invalid value|unrecognized configuration|syntax error) .*`)

// ServerErrors returns the last errors in an English server log, each after a line break. It omits the refusals of clients.
func ServerErrors(log string) string {
	found := slices.DeleteFunc(serverError.FindAllString(log, -1), func(m string) bool { return strings.Contains(m, "the database system is ") })
	return strings.Join(append([]string{""}, found[max(0, len(found)-4):]...), "\n")
}
