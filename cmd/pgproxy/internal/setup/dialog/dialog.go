package dialog

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"github.com/spf13/pflag"
	"golang.org/x/sys/unix"
)

// A Step is one change to the host or the cluster. Do must be safe to run again, also after it was interrupted.
type Step struct {
	Title   string   // one line in the imperative
	Details []string // further lines, which only the plan shows
	Do      func(ctx context.Context) error
	// Reached reports whether Do would change nothing. It is nil for a step that is planned only if it is needed.
	Reached func(ctx context.Context) bool
}

func (s Step) isNeeded(ctx context.Context) bool { return s.Reached == nil || !s.Reached(ctx) }

// A Plan is everything that a command is going to change.
type Plan struct {
	Heading string
	Steps   []Step
}

// Add appends steps to the plan.
func (p *Plan) Add(steps ...Step) { p.Steps = append(p.Steps, steps...) }

// A Dialog shows a plan to the operator and runs it.
type Dialog struct {
	DryRun bool
	Yes    bool
	Stdin  io.Reader
	Stdout io.Writer
	// Scripted is true if a program reads Result, so that Stdout probably goes to a log.
	Scripted bool
	Result   Result
}

// Result is the outcome of a command that has succeeded. Its JSON has the same fields as that of the operator commands.
type Result struct {
	Done        string `json:"done"`
	Changed     bool   `json:"changed"`
	WouldChange bool   `json:"would_change,omitempty"` // only DryRun has prevented a change
}

// Conclude prints the text that ends a command, and records its first sentence as the result.
func (d *Dialog) Conclude(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	d.Printf("%s", text)
	sentence, _, _ := strings.Cut(strings.TrimSpace(text), ". ")
	d.Result.Done = strings.TrimSuffix(sentence, ".")
}

// AddFlags defines --dry-run and --yes.
func (d *Dialog) AddFlags(flags *pflag.FlagSet) {
	flags.BoolVar(&d.DryRun, "dry-run", false, "show the plan and change nothing")
	flags.BoolVarP(&d.Yes, "yes", "y", false, "do not ask for confirmation")
}

// Printf prints a message for the operator. A closed terminal must not interrupt a plan, so it ignores errors.
func (d *Dialog) Printf(format string, args ...any) { fmt.Fprintf(d.Stdout, format, args...) }

// Run shows the plan, asks for confirmation and runs the steps. It prints "[N/TOTAL] TITLE" when a step starts.
// With DryRun, it returns nil after showing the plan.
func (d *Dialog) Run(ctx context.Context, p Plan) error {
	d.Printf("%s\n\n", p.Heading)
	for i, s := range p.Steps {
		d.Printf("%3d. %s\n", i+1, s.Title)
		for _, line := range s.Details {
			d.Printf("       %s\n", line)
		}
	}
	d.Printf("\n")
	if d.DryRun {
		d.Printf("This was a dry run. Nothing was changed.\n")
		d.Result = Result{Done: "nothing was changed", WouldChange: slices.ContainsFunc(p.Steps, func(s Step) bool { return s.isNeeded(ctx) })}
		return nil
	}
	if err := d.confirm(ctx); err != nil {
		return err
	}
	for i, s := range p.Steps {
		d.Printf("[%d/%d] %s\n", i+1, len(p.Steps), s.Title)
		err := ctx.Err()
		if err == nil {
			d.Result.Changed = d.Result.Changed || s.isNeeded(ctx)
			err = s.Do(ctx)
		}
		if err != nil {
			return fmt.Errorf("step %d: %w\nIt is safe to run the same command again", i+1, err)
		}
	}
	return nil
}

// CheckTerminal returns an error if Run is going to need a confirmation, but has no terminal on which to ask for it.
func (d *Dialog) CheckTerminal() error {
	if d.DryRun || d.Yes || isTerminal(d.Stdin) {
		return nil
	}
	return errors.New("nothing was changed, because there is no terminal to ask for confirmation; add --yes")
}

func (d *Dialog) confirm(ctx context.Context) error {
	if d.Yes {
		return nil
	}
	if err := d.CheckTerminal(); err != nil {
		return err
	}
	d.Printf("Continue? [y/N] ")
	answer := make(chan string, 1)
	go func() { // A read from a terminal cannot be canceled. After a cancellation the process exits.
		line, _ := bufio.NewReader(d.Stdin).ReadString('\n')
		answer <- strings.ToLower(strings.TrimSpace(line))
	}()
	select {
	case <-ctx.Done():
	case word := <-answer:
		if word == "y" || word == "yes" {
			return nil
		}
	}
	return errors.New("canceled; nothing was changed")
}

// isTerminal reports whether a reader or writer is a terminal.
func isTerminal(stream any) bool {
	f, ok := stream.(*os.File)
	if !ok {
		return false
	}
	_, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	return err == nil
}
