package cli

import (
	"fmt"
	"io"
	"math"
	"strings"
	"unicode/utf8"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
	"github.com/pgproxy/pgproxy/pcp"
)

// progressStep is the minimum progress between two lines if the output is not a terminal.
const progressStep = 0.05

// progressBar shows the progress of a rebuild. On a terminal it redraws one line. Otherwise it prints
// separate lines, or JSON objects with -o json.
type progressBar struct {
	console *console
	node    string
	width   int // terminal width in columns; 0 if the output is not a terminal
	drawn   bool
	last    pcp.Progress
	lines   int
}

func (c *console) newBar(node string) *progressBar {
	return &progressBar{console: c, node: node, width: terminalWidth(c.outputFile())}
}

// show displays p.
func (b *progressBar) show(p pcp.Progress) error {
	switch {
	case b.console.json():
		return b.console.printJSON(p, "")
	case b.width > 0:
		b.drawn = true
		return b.console.print("\r" + b.line(p, b.width-1) + "\x1b[K")
	case b.lines > 0 && !b.worthPrinting(p):
		return nil
	}
	b.lines++
	b.last = p
	return b.console.print(plainProgress(b.node, p) + "\n")
}

// worthPrinting reports whether p differs enough from the last printed progress to justify another line.
func (b *progressBar) worthPrinting(p pcp.Progress) bool {
	if p.Task != b.last.Task || (p.Progress == nil) != (b.last.Progress == nil) {
		return true
	}
	if p.Progress == nil {
		return p.Detail != b.last.Detail
	}
	return math.Abs(*p.Progress-*b.last.Progress) >= progressStep || *p.Progress >= 1 && *b.last.Progress < 1
}

// end moves the cursor to a new line if a bar was drawn.
func (b *progressBar) end() error {
	if !b.drawn {
		return nil
	}
	return b.console.print("\n")
}

// line formats the bar for p in at most width columns.
func (b *progressBar) line(p pcp.Progress, width int) string {
	text := plainProgress(b.node, p)
	if p.Progress != nil {
		const cells = 30
		full := int(math.Round(cells * min(max(*p.Progress, 0), 1)))
		text = fmt.Sprintf("%s: %s [%s%s] %4s  %s", cleantext.Name(b.node), cleantext.Name(p.Task),
			strings.Repeat("#", full), strings.Repeat(".", cells-full), percent(*p.Progress), cleantext.Name(p.Detail))
	}
	text = strings.TrimSpace(text)
	if utf8.RuneCountInString(text) > width {
		text = string([]rune(text)[:max(width, 0)])
	}
	return text
}

// plainProgress formats p as text without a bar.
func plainProgress(node string, p pcp.Progress) string {
	parts := []string{node + ":"}
	for _, part := range []string{p.Task, optional(p.Progress, percent), p.Detail} {
		if part != "" && part != "-" {
			parts = append(parts, part)
		}
	}
	return cleantext.Name(strings.Join(parts, " "))
}

// NewProgressBar returns the progress bar of pgproxy recover for other commands. Pass show to pcp.Client.Recover,
// and call end afterward.
func NewProgressBar(out io.Writer, node string) (show func(pcp.Progress) error, end func() error) {
	b := (&console{out: out}).newBar(node)
	return b.show, b.end
}
