package inputlimit

import (
	"errors"
	"fmt"
	"strings"
)

// MaxFaults is the maximum number of errors that are reported for one input.
const MaxFaults = 50

// maxMessage is the length, in bytes, above which Shorten shortens a message.
const maxMessage = 600

// Shorten replaces the middle of a long message with "...". That part is usually a quoted value.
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

// Add records an error at a position such as "file:line". If MaxFaults errors are already recorded, it calls
// Stop instead.
func (f *Faults) Add(place, message string) {
	switch {
	case f.stopped:
	case len(f.list) == MaxFaults:
		f.Stop(place, fmt.Sprintf("more than %d errors; the rest is not checked", MaxFaults))
	default:
		f.list = append(f.list, errors.New(Shorten(place+": "+message)))
	}
}

// Stop records a final error. After that, Stopped returns true and further errors are ignored.
func (f *Faults) Stop(place, message string) {
	if !f.stopped {
		f.list, f.stopped = append(f.list, errors.New(Shorten(place+": "+message))), true
	}
}

// Stopped reports whether the caller should stop reading.
func (f *Faults) Stopped() bool { return f.stopped }

// List returns the recorded errors.
func (f *Faults) List() []error { return f.list }

// Err joins the recorded errors, one per line. It returns nil if there are none.
func (f *Faults) Err() error { return errors.Join(f.list...) }

// Hidden is a placeholder in error messages for text that may be part of a secret. It prints the same with
// every format verb.
type Hidden struct{}

// String implements fmt.Stringer.
func (Hidden) String() string { return "(hidden: may be secret)" }

// Format implements fmt.Formatter.
func (h Hidden) Format(f fmt.State, _ rune) { fmt.Fprint(f, h.String()) }
