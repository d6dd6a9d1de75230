package pool

import (
	"errors"
	"fmt"
	"io"
	"net"
	"syscall"
	"testing"

	"github.com/pgproxy/pgproxy/internal/postgres/pgwire"
)

// TestTransientErrorsOfALogin checks that the errors from a server that dies during a login are retried and
// not passed to the client.
func TestTransientErrorsOfALogin(t *testing.T) {
	for _, tt := range []struct {
		err  error
		want bool
	}{
		{&pgwire.ServerError{Code: "57P01", Message: "terminating connection due to unexpected postmaster exit"}, true},
		{&pgwire.ServerError{Code: "57P02"}, true},
		{&pgwire.ServerError{Code: "57P03"}, true},
		{fmt.Errorf("read: %w", io.ErrUnexpectedEOF), true},
		{fmt.Errorf("read: %w", io.EOF), true},
		{&net.OpError{Op: "read", Err: syscall.ECONNRESET}, true},
		{errNoPrimary, true},
		{&pgwire.ServerError{Code: "3D000"}, false},
		{&pgwire.ServerError{Code: "28P01"}, false},
		{&pgwire.Error{Code: "53300"}, false},
		{errors.New("a message that is none"), false},
	} {
		if got := MayRetry(tt.err); got != tt.want {
			t.Errorf("%v: %v, want %v", tt.err, got, tt.want)
		}
	}
}
