// Package hostfs opens files and runs programs for the commands that run as root, and decides whose rights apply to a
// path.
//
// The server's user can redirect any path below its directories with a symbolic link, and can name any path in its
// settings, in the agent's records and in the plan of an upgrade. Therefore:
//
//  1. The server's files, and all paths that come from them, are opened and changed only as the server's [Owner].
//  2. A path that root has named is opened and changed as its [Controller].
//  3. Root creates or renames a directory for the server only where [Owner.Beside] allows it.
//
// Root may ask for the existence, the owner and the file system of any path, and whether a named directory is empty.
package hostfs
