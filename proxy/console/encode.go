package console

import (
	"encoding/binary"
	"fmt"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/pgproxy/pgproxy/internal/cleantext"
)

// The types of the columns.
const (
	int4OID    = pgtype.Int4OID
	numericOID = pgtype.NumericOID
	textOID    = pgtype.TextOID
)

// encode returns a value of that type in the wire's format. Numbers are not negative.
func encode(v any, oid uint32, format int16) []byte {
	if v == nil {
		return nil
	}
	if text, isText := v.(string); isText { // the console announces UTF8, and names of roles and databases can have any bytes
		v = cleantext.Name(text)
	}
	if n, isNumber := v.(int); isNumber && format == pgproto3.BinaryFormat {
		switch oid {
		case int4OID:
			return binary.BigEndian.AppendUint32(nil, uint32(n))
		case numericOID:
			return numeric(n)
		}
	}
	return fmt.Append([]byte{}, v) // not nil, which is NULL
}

// numeric returns what PostgreSQL's numeric_send does: the number of digits to the base 10000, the weight of the first one,
// the sign, the decimal places, and the digits.
func numeric(n int) []byte {
	var digits []uint16
	for ; n > 0; n /= 10000 {
		digits = append(digits, uint16(n%10000))
	}
	b := binary.BigEndian.AppendUint16(nil, uint16(len(digits)))
	b = binary.BigEndian.AppendUint16(b, uint16(max(len(digits)-1, 0)))
	b = append(b, 0, 0, 0, 0)
	for i := len(digits) - 1; i >= 0; i-- {
		b = binary.BigEndian.AppendUint16(b, digits[i])
	}
	return b
}
