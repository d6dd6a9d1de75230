// Package late marks test failures that are only timeouts.
//
// A busy machine can miss any deadline. The command test/secondtry therefore retries a test that ended
// through [Fatal] with a timeout. It fails immediately for any other error, such as a lost row, a second
// primary or a data race.
package late

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

const (
	// Variable is the environment variable that is set for tests that will be retried after a timeout.
	Variable = "PGPROXY_TEST_SECOND_TRY"
	// OneTryVariable is the environment variable that forbids every second try, as the suites of a release do.
	OneTryVariable = "PGPROXY_TEST_ONE_TRY"
	// Attribute is the test attribute (testing.T.Attr) that requests a retry. Its value is the reason.
	Attribute = "late"
	// list is the name of the file that lists the tests that passed on the second try. It is in the directory
	// of the built binaries.
	list = "second-try"
)

// Error reports that an expected event did not happen within a timeout.
type Error struct {
	Bound time.Duration
	Err   error // describes the event that did not happen
}

func (e *Error) Error() string { return fmt.Sprintf("not within %v: %v", e.Bound, e.Err) }

func (e *Error) Unwrap() error { return e.Err }

// wrongError marks an error that a slow machine cannot explain.
type wrongError struct{ error }

func (e wrongError) Unwrap() error { return e.error }

// Wrong marks err as a real failure, such as two primaries or a missing row, even if it is reported after a
// timeout.
func Wrong(err error) error { return wrongError{err} }

// Within calls f with a context that times out after bound. If f fails and that timeout has expired, Within
// wraps the error in an [Error].
func Within(ctx context.Context, bound time.Duration, f func(context.Context) error) error {
	bounded, cancel := context.WithTimeout(ctx, bound)
	defer cancel()
	err := f(bounded)
	if err != nil && bounded.Err() != nil && ctx.Err() == nil {
		return &Error{bound, err}
	}
	return err
}

// Only reports whether err consists only of timeouts. If err joins several errors, all of them must be
// timeouts.
func Only(err error) bool {
	if _, wrong := errors.AsType[wrongError](err); wrong {
		return false
	}
	return only(err)
}

// MayRepeat reports whether a test or a chaos round that has failed with err gets a second try.
func MayRepeat(err error) bool { return Only(err) && os.Getenv(OneTryVariable) == "" }

func only(err error) bool {
	switch e := any(err).(type) { // not errors.As, because every branch must be checked
	case *Error:
		return true
	case interface{ Unwrap() error }:
		return only(e.Unwrap())
	case interface{ Unwrap() []error }:
		for _, one := range e.Unwrap() {
			if !only(one) {
				return false
			}
		}
		return true
	default:
		return false
	}
}

// Test is the part of testing.TB that [Fatal] needs. It keeps package testing out of the demo.
type Test interface {
	Helper()
	Attr(key, value string)
	Fatal(args ...any)
	Skip(args ...any)
}

// Fatal ends a failed test. If err is [Only] a timeout and the test will be retried, Fatal marks the test and
// skips it. The test still fails if it reported another error earlier, or reports one during cleanup.
func Fatal(t Test, err error) {
	t.Helper()
	if os.Getenv(Variable) == "" || !MayRepeat(err) {
		t.Fatal(err)
	}
	t.Attr(Attribute, firstLine(err))
	t.Skip(err)
}

// Passed records that the test named what passed on the second try, and why it failed on the first. dir is
// the directory of the built binaries.
func Passed(dir, what string, why error) error {
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return fmt.Errorf("make directory: %w", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, list), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return fmt.Errorf("open list: %w", err)
	}
	_, err = fmt.Fprintf(f, "  %s: %s\n", what, firstLine(why))
	if err := errors.Join(err, f.Close()); err != nil {
		return fmt.Errorf("write list: %w", err)
	}
	return nil
}

func firstLine(err error) string {
	line, _, _ := strings.Cut(err.Error(), "\n")
	return strings.TrimSpace(line)
}
