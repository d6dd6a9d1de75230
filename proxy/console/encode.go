package console

import (
	"encoding/binary"
	"fmt"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/pgproxy/pgproxy/internal/text/cleantext"
)

// The type OIDs of the result columns.
const (
	int4OID    = pgtype.Int4OID
	numericOID = pgtype.NumericOID
	textOID    = pgtype.TextOID
)

// encode returns the wire encoding of v for a column with the given type and format. Numbers must not be
// negative.
func encode(v any, oid uint32, format int16) []byte {
	if v == nil {
		return nil
	}
	// the console reports UTF8, but role and database names can contain any bytes
	if text, isText := v.(string); isText {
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
	return fmt.Append([]byte{}, v) // start with a non-nil slice, because nil would mean NULL
}

// numeric encodes n like PostgreSQL's numeric_send: the number of base-10000 digits, the weight of the first
// digit, the sign, the scale, and the digits.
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
