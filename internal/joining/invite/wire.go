package invite

import (
	"crypto/sha256"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// Protocol is the ALPN name (RFC 7301) of the join protocol.
const Protocol = "pgproxy-join/1"

// These are the limits on the messages, in bytes.
const (
	maxRequest  = 4 << 10
	maxResponse = 32 << 20
)

const (
	proofSize = sha256.Size
	// memberProofs is the number of proofs that a member sends. It has two secrets during a rotation.
	memberProofs = 2

	roleMember = "member"
	roleHost   = "host"
)

// proof returns the value with which the given side of conn shows that it knows the token.
func (t Token) proof(conn *tls.Conn, role string) ([]byte, error) {
	state := conn.ConnectionState()
	binding, err := state.ExportKeyingMaterial("EXPORTER-"+Protocol+"-"+role, t.header[:], sha256.Size)
	if err != nil {
		return nil, fmt.Errorf("export keying material: %w", err)
	}
	return mac(t.key[:], binding), nil
}

// response is the member's last message. A preview fills only Offer.Preview.
type response struct {
	Offer Offer    `json:"offer,omitzero"`
	Error *refusal `json:"error,omitempty"`
}

// refusal is an error in a response.
type refusal struct {
	Text string `json:"text"`
	Code string `json:"code,omitempty"` // key in codes, or empty
}

func (r *refusal) Error() string { return r.Text }

func (r *refusal) Unwrap() error { return codes[r.Code] }

// IsRefusal reports whether an error of Client is the response of a member that has proved that it knows the token.
func IsRefusal(err error) bool {
	_, ok := errors.AsType[*refusal](err)
	return ok
}

var codes = map[string]error{
	"expired": ErrExpired, "used": ErrUsed, "name_taken": ErrNameTaken, "unavailable": ErrUnavailable,
}

func newRefusal(err error) *refusal {
	r := &refusal{Text: err.Error()}
	for code, is := range codes {
		if errors.Is(err, is) {
			r.Code = code
		}
	}
	return r
}

func readJSON(from io.Reader, limit int64, into any) error {
	return json.NewDecoder(io.LimitReader(from, limit)).Decode(into)
}
