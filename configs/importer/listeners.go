package importer

import (
	"net"
	"net/netip"
	"slices"
	"strconv"
	"strings"
	"unicode"
)

// splitList splits a list whose items are separated by commas or white space.
func splitList(list string) []string {
	return strings.FieldsFunc(list, func(r rune) bool { return r == ',' || unicode.IsSpace(r) })
}

// listen converts the TCP addresses for clients.
func (t *translation) listen(addresses, port setting) {
	from := port
	if addresses.line > 0 {
		from = addresses
	}
	host, number := t.oneHost(addresses), strconv.Itoa(t.intValue(port))
	// pgproxy's wildcard address accepts both IP versions, so the HBA rules must reject the other one.
	t.unusedFamily = map[string]string{"0.0.0.0": "::/0", "::": "0.0.0.0/0"}[host]
	if host == "" && number != "9999" {
		// Without listen.address, pgproxy would name its Unix socket after port 9999.
		host, t.withoutTCP = "127.0.0.1", true
		t.addNote(Unsupported, addresses, "the port in the name of the Unix socket comes from listen.address, so pgproxy also listens on 127.0.0.1; "+hbaFile+" rejects all TCP clients")
	}
	t.doc.set("listen.address", listenAddress(host, number), from, "")
}

// oneHost chooses the host to listen on from a list, because pgproxy has a single listen address. It returns
// "" for an empty list.
func (t *translation) oneHost(addresses setting) string {
	list := splitList(strings.ReplaceAll(addresses.value, `"`, ""))
	switch {
	case len(list) == 0:
		return ""
	case len(list) == 1:
		return list[0]
	case slices.Contains(list, "*") || slices.Contains(list, "0.0.0.0") && slices.Contains(list, "::"):
		return "*"
	}
	host := list[max(slices.IndexFunc(list, func(host string) bool {
		a, _ := netip.ParseAddr(host)
		return host != "localhost" && !a.IsLoopback()
	}), 0)]
	t.addNote(Unsupported, addresses, "pgproxy cannot listen on a list of addresses, so it listens only on "+host+`; the host "*" means all addresses`)
	return host
}

// listenAddress joins a host and a port. It returns "" if the host is empty, which disables TCP.
func listenAddress(host, port string) string {
	switch host {
	case "":
		return ""
	case "*", "0.0.0.0", "::":
		return "*:" + port
	}
	return net.JoinHostPort(host, port)
}

// serverAddress joins a port and a host, which may be the directory of a Unix socket.
func serverAddress(host, port string) string {
	if strings.HasPrefix(host, "/") {
		return host + ":" + port
	}
	return net.JoinHostPort(host, port)
}

// socketModeText describes how the permissions of the Unix socket are converted.
const socketModeText = "auth.hba_file, whose local rules reject all clients if the socket was closed to some users"

// unixSocket converts a list of socket directories and the socket's permissions. pgproxy has only one socket,
// which every user can connect to.
func (t *translation) unixSocket(directories, mode setting) {
	first, rest, _ := strings.Cut(directories.value, ",")
	switch first = strings.TrimSpace(first); {
	case first == "":
		return
	case first[0] == '@':
		t.addNote(Unsupported, directories, "abstract Unix sockets are not supported; set listen.unix_socket_dir to a directory")
		return
	case strings.TrimSpace(rest) != "":
		t.addNote(Unsupported, directories, "pgproxy has only one Unix socket, so all clients must use the one in "+first)
	}
	t.doc.set("listen.unix_socket_dir", t.absolute(first), directories, "")
	const writableByOthers = 0o002
	if t.closedSocket = t.intValue(mode)&writableByOthers == 0; t.closedSocket {
		t.addNote(Unsupported, mode, "every user of the host can connect to pgproxy's socket, so "+hbaFile+" rejects all clients there; "+
			"restrict the permissions of the directory instead, and then remove that rule")
	}
}
