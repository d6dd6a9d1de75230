package configs

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/inputlimit"
)

// Fault is one thing that is wrong, or worth a warning, at one place of a file.
type Fault struct {
	File    string
	Line    int    // from 1; 0: the fault is of the file as a whole
	Column  int    // from 1, in characters
	Path    string // "backends[1].weight"; "" is the whole document
	Message string
}

// Error returns "FILE:LINE:COLUMN: path: message".
func (f Fault) Error() string {
	var b strings.Builder
	b.WriteString(f.File)
	if f.Line > 0 {
		fmt.Fprintf(&b, ":%d:%d", f.Line, f.Column)
	}
	b.WriteString(": ")
	if f.Path != "" {
		b.WriteString(f.Path)
		b.WriteString(": ")
	}
	b.WriteString(f.Message)
	return b.String()
}

// Faults is all that is wrong with a file, in the order of the file.
type Faults []Fault

// Error returns one line per fault.
func (fs Faults) Error() string {
	lines := make([]string, len(fs))
	for i, f := range fs {
		lines[i] = f.Error()
	}
	return strings.Join(lines, "\n")
}

// full reports whether add takes no more faults.
func (fs Faults) full() bool { return len(fs) > inputlimit.MaxFaults }

// add inserts a fault by its position, behind others of the same place. The first fault beyond the limit becomes a note
// that the list is incomplete.
func (fs *Faults) add(f Fault) {
	if fs.full() {
		return
	}
	if len(*fs) == inputlimit.MaxFaults {
		f = Fault{File: f.File, Message: fmt.Sprintf("only the first %d messages are shown", inputlimit.MaxFaults)}
	}
	*fs = append(*fs, f)
	slices.SortStableFunc(*fs, func(a, b Fault) int {
		return cmp.Or(cmp.Compare(a.Line, b.Line), cmp.Compare(a.Column, b.Column))
	})
}
