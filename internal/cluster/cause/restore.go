package cause

// RestoreHint is the hint of the errors that clients get during pgproxy restore.
const RestoreHint = "An operator must end it with pgproxy restore accept or cancel. pgproxy status shows the next step."
