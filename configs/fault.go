package configs

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/pgproxy/pgproxy/internal/host/inputlimit"
)

// Fault is an error or warning at one position in a configuration file.
type Fault struct {
	File    string
	Line    int    // starts at 1; 0 if the error has no position, as when the file is too long
	Column  int    // starts at 1; counted in characters
	Path    string // key path such as "backends[1].weight"; empty for the whole document
	Message string
}

// Error returns "FILE:LINE:COLUMN: path: message". It leaves out the position and the path if they are not
// set.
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

// Faults is a list of errors or warnings, sorted by position.
type Faults []Fault

// Error returns one line for each entry.
func (fs Faults) Error() string {
	lines := make([]string, len(fs))
	for i, f := range fs {
		lines[i] = f.Error()
	}
	return strings.Join(lines, "\n")
}

// full reports whether the list has reached its limit, so that add ignores further entries.
func (fs Faults) full() bool { return len(fs) > inputlimit.MaxFaults }

// add inserts f by position, after existing entries at the same position. The first entry beyond the limit is
// replaced with a note that the list is incomplete.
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
