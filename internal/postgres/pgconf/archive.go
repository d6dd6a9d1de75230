package pgconf

// Archives reports whether a primary with the given settings archives its WAL.
func Archives(settings map[string]string) bool {
	mode := settings["archive_mode"]
	return mode != "" && !IsOff(mode) && settings["archive_command"]+settings["archive_library"] != ""
}
