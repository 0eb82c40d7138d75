//go:build integration

package tidy_test

import (
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// integrationLine matches the build constraint in the form that .ci/run searches for.
var integrationLine = regexp.MustCompile(`\A//go:build integration( && .*)?\n`)

// integrationSuites returns the folders whose tests need the build tag integration: those of package tidy, and the
// internal ones that link a server. A broker links a ZooKeeper server too.
func integrationSuites(t *testing.T) map[string]bool {
	importers := map[string][]*source{}
	for _, s := range sources(t) {
		for _, spec := range s.ast.Imports {
			if dir, own := strings.CutPrefix(strings.Trim(spec.Path.Value, `"`), module+"/"); own && !s.nested {
				importers[dir] = append(importers[dir], s)
			}
		}
	}

	const server = "zk/internal/server"
	suites := map[string]bool{server: true, "internal/tidy": true, "internal/tidy/linked": true}
	linkServer := []string{server}
	for i := 0; i < len(linkServer); i++ {
		for _, s := range importers[linkServer[i]] {
			suites[s.dir] = strings.Contains("/"+s.dir, "/internal/") && !strings.HasPrefix(s.dir, "examples/")
			if !s.test && !slices.Contains(linkServer, s.dir) {
				linkServer = append(linkServer, s.dir)
			}
		}
	}
	return suites
}

// One file without the tag makes "go test ./..." link a whole server, and the gate run that file twice.
func TestHeavySuitesHaveTheIntegrationTag(t *testing.T) {
	suites := integrationSuites(t)
	require.True(t, suites["mq/internal/tests/queue"])
	require.False(t, suites["mq"])

	for _, s := range sources(t) {
		needed := s.test && suites[s.dir]
		tagged := integrationLine.MatchString(s.text)
		if needed && !tagged {
			t.Errorf("%s: begin it with //go:build integration, since its package's tests are heavy", s.path)
		}
		if tagged && !needed {
			t.Errorf("%s: the tag integration is only for tests of internal packages that link a server", s.path)
		}
	}
}

// Without the tag, such a command runs no test, and may still succeed.
func TestCommandsNameTheIntegrationTag(t *testing.T) {
	suites := integrationSuites(t)
	testCommand := regexp.MustCompile("go test [^`\"\n]*")
	walk(t, func(file string, d fs.DirEntry) {
		if ext := path.Ext(file); d.IsDir() || (ext != ".md" && ext != ".go") {
			return
		}
		for _, command := range testCommand.FindAllString(readPage(t, file), -1) {
			needed := slices.ContainsFunc(strings.Fields(command), func(word string) bool {
				return suites[path.Clean(word)] || suites[path.Join(path.Dir(file), word)]
			})
			if needed && !strings.Contains(command, "-tags integration") {
				t.Errorf("%s: %q lacks -tags integration", file, command)
			}
		}
	})
}
