package inputlimit

import (
	"errors"
	"fmt"
	"strings"
)

// MaxFaults is how many errors are reported about one input.
const MaxFaults = 50

// maxMessage is the length, in bytes, above which Shorten cuts a message.
const maxMessage = 600

// Shorten removes the middle of a long message, which usually is a quoted value.
func Shorten(message string) string {
	if len(message) <= maxMessage {
		return message
	}
	return strings.ToValidUTF8(message[:maxMessage/2]+"..."+message[len(message)-maxMessage/2:], "")
}

// Faults collects the errors in a file, up to MaxFaults. The zero value is ready to use.
type Faults struct {
	list    []error
	stopped bool
}

// Add records an error at a place such as "file:line". After MaxFaults errors it stops the reading.
func (f *Faults) Add(place, message string) {
	switch {
	case f.stopped:
	case len(f.list) == MaxFaults:
		f.Stop(place, fmt.Sprintf("more than %d errors; the rest is not checked", MaxFaults))
	default:
		f.list = append(f.list, errors.New(Shorten(place+": "+message)))
	}
}

// Stop records the last error. Later ones are ignored.
func (f *Faults) Stop(place, message string) {
	if !f.stopped {
		f.list, f.stopped = append(f.list, errors.New(Shorten(place+": "+message))), true
	}
}

// Stopped reports whether the caller should stop reading.
func (f *Faults) Stopped() bool { return f.stopped }

// List returns the recorded errors.
func (f *Faults) List() []error { return f.list }

// Err returns the recorded errors, one on each line, or nil.
func (f *Faults) Err() error { return errors.Join(f.list...) }

// Hidden stands in an error message for text that may be part of a secret. It prints the same with every verb.
type Hidden struct{}

// String implements fmt.Stringer.
func (Hidden) String() string { return "(hidden: may be secret)" }

// Format implements fmt.Formatter.
func (h Hidden) Format(f fmt.State, _ rune) { fmt.Fprint(f, h.String()) }
