package pgprobe

import (
	"errors"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
)

// Unavailable returns the server's message if err means that the server lacks a function or view, or does not let
// the role use it. It returns "" for any other error.
func Unavailable(err error) string {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return ""
	}
	switch e.Code {
	case pgerrcode.FeatureNotSupported, pgerrcode.UndefinedFunction, pgerrcode.UndefinedTable, pgerrcode.ObjectNotInPrerequisiteState:
		return e.Message
	case pgerrcode.InsufficientPrivilege:
		if e.File == "aclchk.c" { // an inaccessible file has the same SQLSTATE
			return e.Message
		}
	}
	return ""
}
