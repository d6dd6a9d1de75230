package pgprobe

import (
	"errors"
	"slices"

	"github.com/jackc/pgerrcode"
	"github.com/jackc/pgx/v5/pgconn"
)

// fileAccess lists the source files of PostgreSQL that report an inaccessible file. Its SQLSTATE is that of a missing
// privilege.
var fileAccess = []string{"controldata_utils.c", "fd.c", "md.c", "relmapper.c", "slru.c", "xlog.c"}

// Unavailable returns the server's message if err means that the server lacks a function or view, or does not let
// the role use it. It returns "" for any other error.
func Unavailable(err error) string {
	e, ok := errors.AsType[*pgconn.PgError](err)
	if !ok {
		return ""
	}
	switch e.Code {
	case pgerrcode.FeatureNotSupported, pgerrcode.UndefinedFunction, pgerrcode.UndefinedTable, pgerrcode.ObjectNotInPrerequisiteState,
		pgerrcode.RaiseException:
		return e.Message
	case pgerrcode.InsufficientPrivilege:
		if !slices.Contains(fileAccess, e.File) {
			return e.Message
		}
	}
	return ""
}
