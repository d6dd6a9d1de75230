package pgconf

import (
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// Need is a program or a library that a setting names, and that each host must therefore have.
type Need struct {
	Setting string `json:"setting"`
	Name    string `json:"name"`
	Library bool   `json:"library,omitempty"`
}

// String describes the need for operators.
func (n Need) String() string {
	if n.Library {
		return "the library " + n.Name + " of " + n.Setting
	}
	return "the program " + n.Name + " of " + n.Setting
}

// Needs returns the programs and libraries that the settings name, ordered by setting.
func Needs(settings map[string]string) (all []Need) {
	for _, setting := range slices.Sorted(maps.Keys(settings)) {
		switch value := settings[setting]; setting {
		case "archive_command", "restore_command", "archive_cleanup_command", "recovery_end_command", "ssl_passphrase_command":
			for _, name := range programs(value) {
				all = append(all, Need{Setting: setting, Name: name})
			}
		case "shared_preload_libraries", "session_preload_libraries", "archive_library":
			for _, name := range Elements(value) {
				all = append(all, Need{Setting: setting, Name: name, Library: true})
			}
		}
	}
	return all
}

// Missing reports whether this process finds that the host lacks the program or library. For libraryDir, see FindLibrary.
func (n Need) Missing(libraryDir string) bool {
	if n.Library {
		_, missing := FindLibrary(libraryDir, n.Name)
		return missing
	}
	return FindProgram(n.Name) == ""
}

// FindProgram returns the path of a program that this process may run, or "". It searches PATH, and the directories
// that a shell or a service has by default.
func FindProgram(name string) string {
	dirs := filepath.SplitList(os.Getenv("PATH") + ":/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
	if filepath.IsAbs(name) {
		dirs = []string{"/"}
	}
	for _, dir := range dirs {
		path := filepath.Join(dir, name)
		if info, err := os.Stat(path); err == nil && filepath.IsAbs(path) && !info.IsDir() && unix.Access(path, unix.X_OK) == nil {
			return path
		}
	}
	return ""
}

var (
	// shellToken matches a redirection operator, a control operator or a word.
	shellToken = regexp.MustCompile(`\d*[<>][>&|]?|[;&|()\n]|(?:'[^']*'|"(?:[^"\\]|\\.)*"|\\.|[^\s'"\\;&|()<>])+`)
	// beyondParser matches the syntax at which programs stops, because it could mistake an argument for a program.
	beyondParser    = regexp.MustCompile("\\$[({]|`|<<|\\(\\s*\\)|\\[\\[|(?:^|[\\s;&|(])(?:#|(?:case|for|function)\\s)")
	shellAssignment = regexp.MustCompile(`^\w+=`)
	redirection     = regexp.MustCompile(`^\d*[<>]`)
	// programName matches an absolute path or a name for PATH. A relative path is in the data directory, which is copied.
	programName = regexp.MustCompile(`^(?:/[\w./+-]+|\w[\w.+-]*)$`)

	shellKeywords = strings.Fields("! { if then elif else while until do exec time")
	shellBuiltins = strings.Fields(`fi done break cd command continue echo eval exit export false kill local printf read return set shift
		source test trap true type ulimit umask unset wait`)
	// wrappers maps the programs that run another one to the number of their own arguments.
	wrappers = map[string]int{"env": 0, "nice": 0, "nohup": 0, "envdir": 1, "flock": 1, "timeout": 1}
)

// programs returns the programs that a shell command runs. It omits those that it cannot determine.
func programs(command string) (names []string) {
	if at := beyondParser.FindStringIndex(command); at != nil {
		command = command[:strings.LastIndexAny(command[:at[0]+1], " \t\n;&|")+1]
	}
	// expected is true until the current simple command has named its program. skip counts the words before the next candidate.
	expected, skip, ownPath := true, 0, false
	for _, token := range shellToken.FindAllString(command, -1) {
		word := strings.Trim(token, `'"`)
		ownPath = ownPath || strings.HasPrefix(word, "PATH=") || expected && (word == "." || word == "source")
		switch {
		case strings.Contains(";&|()\n", token):
			expected, skip = true, 0
		case redirection.MatchString(token):
			skip++
		case strings.HasPrefix(word, "-"):
			expected = false
		case skip > 0:
			skip--
		case !expected, shellAssignment.MatchString(token), slices.Contains(shellKeywords, token):
		default:
			findable := programName.MatchString(word) && (filepath.IsAbs(word) || !ownPath)
			if findable && !slices.Contains(shellBuiltins, word) && !slices.Contains(names, word) {
				names = append(names, word)
			}
			skip, expected = wrappers[filepath.Base(word)]
		}
	}
	return names
}
