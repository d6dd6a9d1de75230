// Package public reduces the cluster state to the part that may be shown without authentication: on the
// status port without a token, and in systemctl status. docs/security.md specifies what each output may
// contain.
//
// Reasons and details that have no code are free text. They may quote an error from a server or a driver, a line
// of an invalid configuration file, or the sessions of clients. This package does not search them for
// secrets. It uses four allow-lists instead:
//   - State, Reports and Observations copy only the fields that they list. A new field is absent from the
//     copy.
//   - Cause copies the names and numbers of a cause that has a code, but not its errors.
//   - eventTexts has a rule for each kind of event, and package diagnosis for each kind of problem. A kind without
//     a rule shows no detail and no reason.
//   - phrases lists the sentences without a code that pgproxy composes itself. A text is truncated before its
//     first unlisted part. This list is frozen.
//
// An omission from any of the lists therefore hides too much, never too little. The package does no I/O and
// starts no goroutine.
package public
