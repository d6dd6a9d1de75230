// Package tried contains tests that fail in various ways, as input for TestSecondTry.
package tried

import (
	"errors"
	"os"
	"testing"
	"time"

	"github.com/pgproxy/pgproxy/internal/testing/late"
)

var errLate = &late.Error{Bound: time.Second, Err: errors.New("all is up")}

// once misses a time limit on the first try and passes on the second.
func once(t *testing.T) {
	if os.Getenv(late.Variable) != "" {
		t.Log("the log of the first try")
		late.Fatal(t, errLate)
	}
}

func TestOnce(t *testing.T) { once(t) }

func TestTwice(t *testing.T) { late.Fatal(t, errLate) }

func TestParent(t *testing.T) {
	t.Run("a (b) c/d", once)
	t.Run("sibling", func(*testing.T) {})
}

func TestSteps(t *testing.T) {
	prepared := false
	t.Run("first", func(*testing.T) { prepared = true })
	t.Run("second", func(t *testing.T) {
		if once(t); !prepared {
			t.Error("the first step has not run")
		}
	})
	once(t)
}

func TestLateAndWrong(t *testing.T) {
	t.Cleanup(func() { t.Error("a row is lost") })
	once(t)
}

func TestWrong(t *testing.T) { t.Error("a row is lost") }

func TestPanic(*testing.T) { panic("it is dead") }

func TestHang(*testing.T) { select {} }

func TestSkipped(t *testing.T) { t.Skip("a reason") }

func TestRace(t *testing.T) {
	n, done := 0, make(chan bool)
	go func() { n++; done <- true }()
	n++
	<-done
	once(t)
}
