// Package invite implements join tokens, and the protocol with which a new host uses one on the members' port.
//
// A token consists of a public header (a random ID and the expiry time), a key and a checksum. The key is an
// HMAC of the header under a key that is derived from the members' secret, so every member can verify a token
// that no member has stored. The cluster state only records which host has claimed a token.
//
// Each request uses one TLS 1.3 connection with the ALPN protocol Protocol:
//  1. The host sends the token's header.
//  2. The member proves that it can compute the token's key. It sends one proof for each of its secrets.
//  3. The host verifies a proof. Only then does it send its own proof, followed by a Request.
//  4. The member verifies that proof and sends the response.
//
// A proof is an HMAC of the sender's role and of keying material exported from the connection (RFC 8446, section
// 7.5). It is therefore useless on any other connection, and neither side relies on certificates.
package invite
