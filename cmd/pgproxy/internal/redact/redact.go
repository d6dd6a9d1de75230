// Package redact reduces a pgproxy log or a server log to the parts that a bug report may have. It works on text, so that it also covers
// the journal and the members of earlier releases.
//
// The package does not search for secrets. It copies only what it recognizes, so an omission hides too much, never too little.
package redact

import (
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"

	"github.com/pgproxy/pgproxy/internal/cluster/public"
)

// hidden stands for removed text.
const hidden = "(hidden)"

// plainFields lists the fields whose values are names, addresses or paths. Of a field in no list, only a quantity stays.
var plainFields = strings.Fields(`time level address backend cluster data_dir database file for from gateway hook host interface keys kind
	leader member network of part path servers settings slot slots source step to unit user verb with`)

// reasonFields lists the fields that begin with pgproxy's own phrases.
var reasonFields = []string{"reason", "why"}

var (
	// textField and jsonField match the next field of a line, which may have been cut within a value. jsonField matches
	// neither a list nor an object.
	textField = regexp.MustCompile(`^ ?([\w.-]+)=("(?:[^"\\]|\\.)*"?|\S*)`)
	jsonField = regexp.MustCompile(`^[{,]"([\w.-]+)":("(?:[^"\\]|\\.)*"?|[\w.+-]+)`)
	// lineStart matches a line of package slog.
	lineStart = regexp.MustCompile(`^(?:time=\S+ )?level=[A-Z]+ msg=|^\{(?:"time":"[^"]+",)?"level":"[A-Z]+","msg":`)
	quantity  = regexp.MustCompile(`^(?:true|false|-?\d+|(?:[\d.]+(?:h|m|s|ms|µs|ns))+)$`)
	// ownWords matches the part of a message that precedes an explanation, which may quote any text. TestLogMessages in package
	// archtest lists the messages that are not constants.
	ownWords = regexp.MustCompile(`^((?:(?:cluster|disk|on_event|raft|virtual IP|watchdog): )?.*?)(?:: (.*)|$)`)
	// stackLine matches the lines of a stack trace that have no values.
	stackLine = regexp.MustCompile(`^goroutine \d+ .*\[[\w ,()]+\]:$|^\s*\S+\.(?:go|s):\d+(?: \+0x[0-9a-f]+)?$`)
)

// causes matches the parts of an error that are the same for every installation.
var causes = sync.OnceValue(func() *regexp.Regexp {
	all := []string{
		`exit status \d{1,3}\b`, `signal: (?:killed|terminated|aborted|segmentation fault)`, `SQLSTATE [0-9A-Z]{5}\b`, `no result within \d[\dhms.]*`,
		`context (?:canceled|deadline exceeded)`, `i/o timeout`, `no such host`, `\bEOF\b`, `\bpanic\b`, `fatal error`, `index out of range|nil pointer dereference`,
	}
	for errno := syscall.EPERM; errno <= syscall.EDQUOT; errno++ {
		all = append(all, `(?i:`+regexp.QuoteMeta(errno.Error())+`)`)
	}
	re := regexp.MustCompile(strings.Join(all, "|"))
	re.Longest()
	return re
})

// aboutClient matches the lines of the pgproxy log that may have a statement or the server's response to one.
var aboutClient = regexp.MustCompile(` (?:client|peer|statement)=|"(?:client|peer|statement)":|level=DEBUG|"level":"DEBUG"`)

// Log returns the harmless parts of the last n lines of a pgproxy log, in the text format. It omits debug lines and lines
// about clients. Log leaves its own result unchanged.
func Log(log string, n int) string {
	lines := slices.DeleteFunc(slices.Collect(strings.Lines(log)), aboutClient.MatchString)
	var out strings.Builder
	for _, line := range lines[max(0, len(lines)-n):] {
		out.WriteString(harmlessLine(strings.TrimSuffix(line, "\n")) + "\n")
	}
	return out.String()
}

func harmlessLine(line string) string {
	switch {
	case line == "" || stackLine.MatchString(line):
		return line
	case !lineStart.MatchString(line):
		return onlyCauses(line)
	}
	field := textField
	if line[0] == '{' {
		field = jsonField
	}
	var fields []string
	for m := field.FindStringSubmatch(line); m != nil; m = field.FindStringSubmatch(line) {
		key, value := m[1], m[2]
		if line = line[len(m[0]):]; strings.HasPrefix(value, `"`) {
			var err error
			if value, err = strconv.Unquote(value); err != nil { // The line has been cut.
				value = m[2][1:]
			}
		}
		fields = append(fields, key+"="+quote(harmlessValue(key, value)))
	}
	return strings.Join(fields, " ")
}

func harmlessValue(key, value string) string {
	switch {
	case key == "msg":
		m := ownWords.FindStringSubmatch(strings.ReplaceAll(value, "\n", ": "))
		if m[2] == "" {
			return m[1]
		}
		return m[1] + ": " + harmlessReason(m[2])
	case value == "" || slices.Contains(plainFields, key) || quantity.MatchString(value):
		return value
	case slices.Contains(reasonFields, key):
		return harmlessReason(value)
	}
	return onlyCauses(value)
}

// harmlessReason returns the phrases of pgproxy at the start of text, and the causes in the rest.
func harmlessReason(text string) string {
	own := strings.TrimSpace(strings.TrimSuffix(public.Text(text), public.Hidden))
	if rest := strings.TrimPrefix(text, own); rest != "" {
		return strings.TrimSpace(own + " " + onlyCauses(rest))
	}
	return own
}

// onlyCauses returns a placeholder for text, with the well-known causes that it names.
func onlyCauses(text string) string {
	found := slices.Compact(causes().FindAllString(text, -1))
	if len(found) == 0 {
		return hidden
	}
	return "(hidden; " + strings.Join(found, ", ") + ")"
}

// quote quotes a value like slog.TextHandler.
func quote(value string) string {
	if quoted := strconv.Quote(value); value == "" || strings.ContainsAny(value, " =") || quoted != `"`+value+`"` {
		return quoted
	}
	return value
}
