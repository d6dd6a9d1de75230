package core

import (
	"encoding/binary"
	"testing"
)

// TestKeyOfUserType checks that a read by key stays unprepared if it compares a value of a user-defined type.
func TestKeyOfUserType(t *testing.T) {
	const table, rowType, integer, enum = 16384, 16386, 23, 16400
	for _, c := range []struct {
		column, parameter uint32
		want              bool
	}{{integer, integer, true}, {enum, enum, false}, {enum, integer, false}, {integer, enum, false}} {
		description := []byte{0, 3}
		for _, column := range []describedColumn{{table, rowType}, {0, rowType}, {table, c.column}} {
			fields := make([]byte, columnFieldsLen)
			binary.BigEndian.PutUint32(fields, column.table)
			binary.BigEndian.PutUint32(fields[6:], column.typ)
			description = append(append(description, "c\x00"...), fields...)
		}
		types := binary.BigEndian.AppendUint32([]byte{0, 1}, c.parameter)
		if got := new(guards).learnKey(description, string(types)); got != c.want {
			t.Errorf("learnKey = %t for a column of type %d and a parameter of type %d", got, c.column, c.parameter)
		}
	}
}
