// Package transparency checks that clients cannot distinguish pgproxy from PostgreSQL. Each script in
// proxy/testdata/wire runs directly and through pgproxy against the same cluster. The responses must be equal
// byte for byte, except for the differences that wirescript.Compare allows.
//
// TestTransparency/direct checks that the scripts are deterministic. The other subtests of TestTransparency
// run them through the pgproxy binary. In transaction mode, two other clients use the same small pool between
// any two messages, and change session state that would be visible if it leaked.
//
// The modes named "tuned" add pool.prepare and balance.transactions: until_write. TestPrepare compares prepared
// reads with a direct connection while settings and the schema change.
//
// TestPins checks that a session is pinned if its state cannot move to another connection. TestPins/breakage
// shows what would happen otherwise.
//
//	go test ./test/transparency -run TestTransparency/direct
//	go test ./test/transparency -run 'TestTransparency/balanced/copy-in'
//	go test ./test/transparency -run TestTransparency/direct/copy-in -v # shows the transcript
package transparency
