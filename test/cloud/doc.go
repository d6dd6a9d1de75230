// Package cloud tests pgproxy in front of local servers that have the restrictions of a cloud database: no
// superuser, no access to password verifiers, and addresses that lead to different servers.
package cloud
