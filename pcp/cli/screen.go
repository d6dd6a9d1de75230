package cli

import (
	"context"
	"strings"
	"time"
)

// readerCheckInterval is how often a stream checks whether its output pipe still has a reader.
const readerCheckInterval = time.Second

// screen displays successive versions of a table. On a terminal each version replaces the previous one.
// Otherwise they are separated by empty lines.
type screen struct {
	console  *console
	terminal bool
	drawn    bool
}

func (c *console) newScreen() *screen {
	return &screen{console: c, terminal: terminalWidth(c.outputFile()) > 0}
}

// draw displays a table. On a terminal it overwrites the lines one by one to avoid flicker (ECMA-48: CUP, EL,
// ED).
func (s *screen) draw(table string) error {
	first := !s.drawn
	s.drawn = true
	switch {
	case s.terminal:
		text := "\x1b[H"
		if first {
			text = "\x1b[H\x1b[2J"
		}
		return s.console.print(text + strings.ReplaceAll(table, "\n", "\x1b[K\n") + "\x1b[J")
	case first:
		return s.console.print(table)
	}
	return s.console.print("\n" + table)
}

// untilReaderGone returns a child of ctx that is also canceled when the reader of the output pipe exits. An
// idle stream writes nothing, so it would not notice the closed pipe otherwise.
func (c *console) untilReaderGone(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancel(ctx)
	f := c.outputFile()
	if f == nil {
		return ctx, cancel
	}
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		tick := time.NewTicker(readerCheckInterval)
		defer tick.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick.C:
				if readerGone(f) {
					cancel()
				}
			}
		}
	}()
	return ctx, func() {
		cancel()
		<-ended
	}
}
