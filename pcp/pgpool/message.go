package pgpool

import (
	"encoding/binary"
	"fmt"
	"io"
	"strings"
)

// maxLength is the maximum length of a request, as in pgpool-II.
const maxLength = 259

// commandComplete is the first field of the last message of a successful response.
const commandComplete = "CommandComplete"

// readMessage reads one request.
func readMessage(r io.Reader) (kind byte, payload string, err error) {
	var head [5]byte
	if _, err := io.ReadFull(r, head[:]); err != nil {
		return 0, "", err
	}
	length := binary.BigEndian.Uint32(head[1:])
	if length < 4 || length > maxLength {
		return 0, "", fmt.Errorf("invalid message length %d: must be 4 to %d", length, maxLength)
	}
	data := make([]byte, length-4)
	if _, err := io.ReadFull(r, data); err != nil {
		return 0, "", err
	}
	return head[0], string(data), nil
}

// message encodes a message whose payload is the given fields, each terminated by a zero byte.
func message(kind byte, fields ...string) []byte {
	var b strings.Builder
	for _, f := range fields {
		b.WriteString(f)
		b.WriteByte(0)
	}
	return rawMessage(kind, b.String())
}

func rawMessage(kind byte, payload string) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{kind}, uint32(4+len(payload))), payload...)
}
