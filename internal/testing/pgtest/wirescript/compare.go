package wirescript

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"strings"
)

// This is the complete list of what may differ between two runs of a script:
//
//  1. The process ID and secret in BackendKeyData, but not their length.
//  2. The server's SCRAM nonce and signature (which the client has verified), and the MD5 salt.
//  3. The process ID in a NotificationResponse. It is replaced with the name of the connection that received
//     that ID at startup.
//  4. The source file and line in an ErrorResponse (fields F and L).
//  5. The newest supported version in NegotiateProtocolVersion.
//  6. Anything that the script excludes, with a reason, through ignore, mask-salt or mask-fields.

// Compare describes the first difference between two transcripts, with the messages that precede it. It
// returns "" if they match.
func Compare(want, got *Transcript) string {
	w, g := want.visible(), got.visible()
	for i := range max(len(w), len(g)) {
		if i < len(w) && i < len(g) && w[i].conn == g[i].conn && w[i].kind == g[i].kind && w[i].typ == g[i].typ {
			if bytes.Equal(want.canonical(w[i]), got.canonical(g[i])) {
				continue
			}
		}
		var b strings.Builder
		fmt.Fprintf(&b, "%s: message %d differs", want.script.Name, i+1)
		if i < len(w) {
			fmt.Fprintf(&b, " (line %d)", w[i].line)
		}
		b.WriteString("\n")
		for _, e := range w[max(0, i-3):min(i, len(w))] {
			fmt.Fprintf(&b, "  both  %s\n", clip(e.String()))
		}
		fmt.Fprintf(&b, "  want  %s\n  got   %s\n", at(w, i), at(g, i))
		if i < len(w) && i < len(g) {
			x, y := want.canonical(w[i]), got.canonical(g[i])
			n := 0
			for n < len(x) && n < len(y) && x[n] == y[n] {
				n++
			}
			fmt.Fprintf(&b, "  first different byte: %d of %d and %d", n, len(x), len(y))
		}
		return b.String()
	}
	return ""
}

// clip truncates a long line for the output of Compare.
func clip(s string) string {
	const most = 300
	if len(s) <= most {
		return s
	}
	return s[:most] + "..."
}

func at(events []event, i int) string {
	if i >= len(events) {
		return "(nothing more)"
	}
	return clip(events[i].String())
}

// visible returns the events that the script does not ignore.
func (t *Transcript) visible() []event {
	var out []event
	for _, e := range t.events {
		if !t.script.ignore[e.name()] {
			out = append(out, e)
		}
	}
	return out
}

// canonical returns the bytes of an event, without the parts that may differ between runs.
func (t *Transcript) canonical(e event) []byte {
	if e.kind != eventMessage {
		return e.body
	}
	switch e.typ {
	case 'K':
		return make([]byte, len(e.body))
	case 'R':
		return t.canonicalAuth(e.body)
	case 'A':
		if len(e.body) < 4 {
			return e.body
		}
		pid := binary.BigEndian.Uint32(e.body)
		return append([]byte("pid of "+t.pids[pid]+" "), e.body[4:]...)
	case 'v':
		if len(e.body) >= 4 {
			return e.body[4:]
		}
	case 'E':
		return withoutFields(e.body, "FL"+t.script.maskFields)
	}
	return e.body
}

func (t *Transcript) canonicalAuth(body []byte) []byte {
	if len(body) < 4 {
		return body
	}
	switch binary.BigEndian.Uint32(body) {
	case authSASLContinue: // r=nonce,s=salt,i=iterations
		parts := strings.Split(string(body[4:]), ",")
		for i, p := range parts {
			if strings.HasPrefix(p, "r=") || t.script.maskSalt && strings.HasPrefix(p, "s=") {
				parts[i] = p[:2]
			}
		}
		return append(body[:4:4], strings.Join(parts, ",")...)
	case authSASLFinal:
		return body[:4]
	case authMD5:
		return body[:4]
	}
	return body
}

// errorField returns a field from the body of an ErrorResponse or NoticeResponse.
func errorField(body []byte, field byte) string {
	for f := range bytes.SplitSeq(body, []byte{0}) {
		if len(f) > 0 && f[0] == field {
			return string(f[1:])
		}
	}
	return ""
}

func sqlState(body []byte) string { return errorField(body, 'C') }

// withoutFields returns the body of an ErrorResponse without the fields whose letters are in fields.
func withoutFields(body []byte, fields string) []byte {
	var out [][]byte
	for f := range bytes.SplitSeq(body, []byte{0}) {
		if len(f) > 0 && strings.IndexByte(fields, f[0]) >= 0 {
			continue
		}
		out = append(out, f)
	}
	return bytes.Join(out, []byte{0})
}
