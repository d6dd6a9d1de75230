package invite

import (
	"crypto/hmac"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"time"
)

// HandleTimeout is the time that a member has to handle a request and send the response.
const HandleTimeout = 30 * time.Second

// Accept authenticates the host at the other end of conn, and returns its token and its request. signingKeys holds
// one or two keys. The caller must set a deadline on conn, and check whether the token has expired or is used.
func Accept(conn *tls.Conn, signingKeys [][]byte) (Token, Request, error) {
	t, err := authenticateHost(conn, signingKeys)
	if err != nil {
		return Token{}, Request{}, err
	}
	var q Request
	if err := readJSON(conn, maxRequest, &q); err != nil {
		return Token{}, Request{}, fmt.Errorf("read request: %w", err)
	}
	return t, q, nil
}

func authenticateHost(conn *tls.Conn, signingKeys [][]byte) (Token, error) {
	var header [headerSize]byte
	if _, err := io.ReadFull(conn, header[:]); err != nil {
		return Token{}, fmt.Errorf("read token header: %w", err)
	}
	candidates := [memberProofs]Token{sign(signingKeys[0], header), sign(signingKeys[len(signingKeys)-1], header)}
	var proofs []byte
	for _, t := range candidates {
		proof, err := t.proof(conn, roleMember)
		if err != nil {
			return Token{}, err
		}
		proofs = append(proofs, proof...)
	}
	if _, err := conn.Write(proofs); err != nil {
		return Token{}, fmt.Errorf("send proof: %w", err)
	}
	got := make([]byte, proofSize)
	if _, err := io.ReadFull(conn, got); err != nil {
		return Token{}, fmt.Errorf("read the host's proof: %w", err)
	}
	for _, t := range candidates {
		if want, err := t.proof(conn, roleHost); err == nil && hmac.Equal(got, want) {
			return t, nil
		}
	}
	return Token{}, errors.New("the host's proof is wrong")
}

// Respond sends the result of a request. If failure is not nil, it sends only that error.
func Respond(conn io.Writer, offer Offer, failure error) error {
	r := response{Offer: offer}
	if failure != nil {
		r = response{Error: newRefusal(failure)}
	}
	return json.NewEncoder(conn).Encode(r)
}
