package core

import (
	"encoding/binary"
	"fmt"
	"strconv"
	"strings"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// clientMessage encodes one script line as a client message. The forms are: Q sql | P name sql | B portal
// name | D S|P name | E portal rows | C S|P name | S | H | F | d data | c | f | X | raw type body. A "-"
// stands for an empty name.
func clientMessage(t testing.TB, line string) []byte {
	word, rest, _ := strings.Cut(line, " ")
	first, second, _ := strings.Cut(rest, " ")
	name := func(s string) string { return strings.TrimSuffix(strings.TrimPrefix(s, "-"), "") }
	switch word {
	case "Q":
		return pgwire.AppendQuery(nil, rest)
	case "P":
		return pgwire.AppendParse(nil, name(first), second, nil)
	case "B":
		body := append([]byte(name(first)), 0)
		body = append(append(body, name(second)...), 0, 0, 0, 0, 0, 0, 0)
		return pgwire.AppendMessage(nil, pgwire.Bind, body)
	case "D":
		return pgwire.AppendDescribe(nil, first[0], name(second))
	case "C":
		return pgwire.AppendClose(nil, first[0], name(second))
	case "E":
		body := append([]byte(name(first)), 0, 0, 0, 0, 0)
		return pgwire.AppendMessage(nil, pgwire.Execute, body)
	case "raw": // the type, and the body with Go's escapes
		body, err := strconv.Unquote(`"` + second + `"`)
		if err != nil {
			t.Fatal(err)
		}
		return pgwire.AppendMessage(nil, first[0], []byte(body))
	case "F":
		return pgwire.AppendMessage(nil, pgwire.FunctionCall, make([]byte, 10))
	case "d", "f":
		return pgwire.AppendMessage(nil, word[0], []byte(rest))
	case "S", "H", "c", "X":
		return pgwire.AppendEmpty(nil, word[0])
	}
	t.Fatalf("unknown client message %q", line)
	return nil
}

// serverMessage encodes one script line as a server message. A line is a message type followed by any
// arguments. An error is written as E code [routine|@position].
func serverMessage(t testing.TB, line string) []byte {
	word, rest, _ := strings.Cut(line, " ")
	switch word {
	case "Z":
		return pgwire.AppendReadyForQuery(nil, rest[0])
	case "E":
		if code, position, ok := strings.Cut(rest, " @"); ok {
			return pgwire.AppendMessage(nil, 'E', []byte("SERROR\x00VERROR\x00C"+code+"\x00Mtext\x00P"+position+"\x00\x00"))
		}
		if code, routine, ok := strings.Cut(rest, " "); ok {
			return pgwire.AppendMessage(nil, 'E', []byte("SERROR\x00VERROR\x00C"+code+"\x00Mtext\x00R"+routine+"\x00\x00"))
		}
		return pgwire.AppendError(nil, "ERROR", rest, "text", "", "")
	case "damage": // an error XX001 from the given source file
		return pgwire.AppendMessage(nil, 'E', []byte("SERROR\x00VERROR\x00CXX001\x00Mtext\x00F"+rest+"\x00\x00"))
	case "value": // a DataRow with one column
		body := binary.BigEndian.AppendUint32([]byte{0, 1}, uint32(len(rest)))
		return pgwire.AppendMessage(nil, pgwire.DataRow, append(body, rest...))
	case "columns": // a RowDescription; each argument has the OIDs of a column's table and type, as in 16384:23
		columns := strings.Fields(rest)
		body := []byte{0, byte(len(columns))}
		for _, c := range columns {
			var table, typ uint32
			if _, err := fmt.Sscanf(c, "%d:%d", &table, &typ); err != nil {
				t.Fatal(err)
			}
			body = append(binary.BigEndian.AppendUint32(append(body, 'c', 0), table), 0, 1)
			body = append(binary.BigEndian.AppendUint32(body, typ), make([]byte, 8)...)
		}
		return pgwire.AppendMessage(nil, pgwire.RowDescription, body)
	case "garbage":
		return make([]byte, pgwire.HeaderLen)
	case "WARNING":
		code, routine, _ := strings.Cut(rest, " ")
		b := pgwire.AppendNotice(nil, "WARNING", code, "text", "", "")
		if routine == "" {
			return b
		}
		return pgwire.AppendMessage(nil, pgwire.NoticeResponse, append(b[pgwire.HeaderLen:len(b)-1:len(b)-1], "R"+routine+"\x00\x00"...))
	case "half-row":
		b := pgwire.AppendMessage(nil, pgwire.DataRow, make([]byte, 10000))
		return b[:9000]
	case "FATAL":
		return pgwire.AppendError(nil, "FATAL", rest, "text", "", "")
	case "C":
		return pgwire.AppendCommandComplete(nil, rest)
	case "row": // a DataRow with columns separated by |
		columns := strings.Split(rest, "|")
		body := []byte{0, byte(len(columns))}
		for _, c := range columns {
			c = strings.TrimSpace(c)
			body = append(binary.BigEndian.AppendUint32(body, uint32(len(c))), c...)
		}
		return pgwire.AppendMessage(nil, pgwire.DataRow, body)
	case "S":
		name, value, _ := strings.Cut(rest, " ")
		return pgwire.AppendParameterStatus(nil, name, value)
	case "A": // arguments: process ID, channel, payload
		if fields := strings.Fields(rest); len(fields) == 3 {
			pid, _ := strconv.Atoi(fields[0])
			return pgwire.AppendMessage(nil, 'A', append(binary.BigEndian.AppendUint32(nil, uint32(pid)), fields[1]+"\x00"+fields[2]+"\x00"...))
		}
		return pgwire.AppendMessage(nil, 'A', []byte(rest))
	case "1", "2", "3", "t", "T", "n", "s", "I", "D", "d", "c", "G", "H", "N", "V":
		return pgwire.AppendMessage(nil, word[0], []byte(rest))
	}
	t.Fatalf("unknown server message %q", line)
	return nil
}

// decode formats messages in the notation of the scripts.
func decode(b []byte, toClient bool) (lines []string) {
	for len(b) > 0 {
		typ, n, ok, err := pgwire.Header(b)
		if ok && err == nil && n > len(b) {
			return append(lines, fmt.Sprintf("%d bytes of %c", len(b), typ))
		}
		if !ok || err != nil {
			return append(lines, fmt.Sprintf("bytes %q", b))
		}
		body := b[pgwire.HeaderLen:n]
		b = b[n:]
		line := string(typ)
		switch {
		case toClient && typ == 'E':
			line = fmt.Sprintf("E %s %s", pgwire.ErrorField(body, 'C'), pgwire.ErrorField(body, 'M'))
		case toClient && typ == 'Z':
			line += " " + string(body)
		case toClient && typ == 'A' && len(body) > 4:
			line += fmt.Sprintf(" %d %s", binary.BigEndian.Uint32(body), strings.ReplaceAll(strings.TrimRight(string(body[4:]), "\x00"), "\x00", " "))
		case typ == 'D' && toClient, typ == 'C', typ == 'Q', typ == 'S', typ == 'd':
			line += " " + strings.ReplaceAll(strings.TrimRight(string(body), "\x00"), "\x00", " ")
		case typ == 'P', typ == 'B':
			a, rest, _ := pgwire.CString(body)
			c, _, _ := pgwire.CString(rest)
			line += fmt.Sprintf(" %s %s", nonEmpty(a), nonEmpty(c))
		}
		lines = append(lines, strings.TrimSpace(line))
	}
	return lines
}

func nonEmpty(b []byte) string {
	if len(b) == 0 {
		return "-"
	}
	return string(b)
}
