// Package identity creates the TLS certificates with which the members of a cluster authenticate each other.
// The only input is their shared secret.
//
// An Ed25519 certificate authority is derived from the secret with HKDF (RFC 5869), so every member gets an
// identical CA key and certificate. Each process uses this CA to sign a certificate with its member name, for
// a key that exists only in memory. Connections use mutual TLS 1.3. A peer without a certificate from the CA
// is rejected in the handshake, before any of its application data is read.
//
// A successful handshake proves that the peer knows the secret. It does not prove the peer's member name,
// because anyone with the secret can create any certificate. There is no revocation; a leaked secret must be
// replaced on every member.
//
// Verification does not use the clock, so hosts can connect even if their clocks disagree.
//
// A ClientAuthority is derived in the same way, but from a secret of its own, so that clients keep their CA file
// when the members' secret is rotated. Its certificates name hosts, and expire.
//
// The package starts no goroutines.
package identity
