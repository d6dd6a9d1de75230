// Package public reduces the cluster's state to the part that anybody may read: on the status port without a token, and in
// systemctl status. docs/security.md says which output may hold what.
//
// Reasons and details in the State are free text. They may quote an error of a server or a driver, a line of a faulty file,
// or the sessions of clients. This package does not search them for secrets. It works from three allow-lists:
//
//   - State, Reports and Observations copy the fields that they name. A new field is absent from the copy.
//   - problemDetails and eventTexts have a rule for each kind. A kind without a rule shows no detail and no reason.
//   - phrases lists the sentences that pgproxy composes itself. A text is cut in front of its first unlisted part.
//
// An omission in any of them therefore hides too much, never too little. The package does no I/O and starts no goroutine.
package public
