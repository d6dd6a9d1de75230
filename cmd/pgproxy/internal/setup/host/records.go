package host

import "errors"

// JoinFile records what a repeated pgproxy join cannot observe. It remains until pgproxy leave.
const JoinFile = ConfigDirectory + "/.join.json"

// A Delivery is the part of JoinFile that pgproxy leave needs.
type Delivery struct {
	Delivered []string // the files from the cluster in ConfigDirectory, which pgproxy leave deletes
}

// FormSecretRecord holds the path of the file with which pgproxy form has admitted this host. pgproxy leave deletes both files.
const FormSecretRecord = ConfigDirectory + "/.form-secret-path"

// LeavingFile is the name of the configuration file from the removal of the member until the end of pgproxy leave.
const LeavingFile = ConfigFile + ".leaving"

// ErrLeaving is the error of a command that finds LeavingFile.
var ErrLeaving = errors.New("pgproxy leave was interrupted on this host; run it again first")
