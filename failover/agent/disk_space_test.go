package agent

import (
	"errors"
	"testing"
)

func TestFullDiskIsNotFinal(t *testing.T) {
	full := errors.New(`run postgres: exit status 1: FATAL:  could not write to file "pg_wal/xlogtemp.1": No space left on device`)
	if err := finalUnlessFull(full); !errors.Is(err, errDiskFull) {
		t.Errorf("a full disk is %v", err)
	}
	other := errors.New("run postgres: exit status 1: FATAL:  invalid page")
	if _, ok := errors.AsType[*finalError](finalUnlessFull(other)); !ok {
		t.Errorf("%v is tried again", other)
	}
}
