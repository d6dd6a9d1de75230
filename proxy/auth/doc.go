// Package auth authenticates clients and logs their sessions in to backends.
//
// It implements the rules of pg_hba.conf and both sides of PostgreSQL's authentication methods (SCRAM-SHA-256
// and -PLUS, md5, password and ldap). It caches the password verifiers that the auth query returns. A
// [UserFile] replaces that query for the users that it lists. A password file supplies passwords for methods
// that yield no credential, such as trust. Errors that PostgreSQL would also raise have the SQLSTATE and text
// of PostgreSQL 15.
//
// An [Account] identifies a role and a database by OID, independently of their names. An [Access] adds
// whether PostgreSQL would allow the login. Together they determine which sessions may share server
// connections.
//
// The package does no I/O on client or server connections. Package admission drives an [Exchange] with the
// client, and package backend drives a [Login] with a server, one message at a time. The package itself
// contacts only LDAP servers and DNS, and reads only its configuration files. Secrets are kept only in
// memory, and the types that hold them are redacted when printed.
//
// A client is authenticated in three steps:
//
//  1. [Exchange.Start] matches the connection against the [HBA] rules, looks up the role in the [Store] and
//     returns the first [Step].
//  2. The caller sends Step.Send. While Step.Wait is set, it reads one message and passes it to
//     [Exchange.Next].
//  3. Step.Done holds the [Credential], and [Credential.Login] uses it to log in to each backend. If the
//     role's password changes later, [Credential.Candidates] offers the newer credential as soon as another
//     client has authenticated with it.
//
// Goroutines: a [Store] starts one for each auth query, which ends after StoreConfig.Timeout at the latest.
// Package ldap starts some for each LDAP login, which end with that login.
//
// Specifications: PostgreSQL manual, "The pg_hba.conf File", "The Password File", "SASL Authentication" and
// "Message Flow"; RFC 5802 (SCRAM), RFC 7677 (SCRAM-SHA-256), RFC 5929 (tls-server-end-point), RFC 4013
// (SASLprep), RFC 4511 to 4516 (LDAP).
package auth
