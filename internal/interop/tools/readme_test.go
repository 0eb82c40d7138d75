package tools

import (
	"archive/zip"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
)

const modulePath = "github.com/vivarium-go/vivarium"

// TestREADME follows the README's first screen in a new module, with this checkout behind a module proxy.
func TestREADME(t *testing.T) {
	readme, err := os.ReadFile(harness.Root + "/README.md")
	require.NoError(t, err)
	blocks := regexp.MustCompile("(?ms)^```\\w+\n(.*?)^```$").FindAllStringSubmatch(string(readme), -1)
	require.Len(t, blocks, 9) // the third is for a clone, and the next three are parts of Examples
	get, program, test, election := blocks[0][1], blocks[1][1], blocks[6][1], blocks[7][1]
	commands := strings.Split(strings.TrimSpace(blocks[8][1]), "\n")
	require.Len(t, commands, 2)

	dir, home := t.TempDir(), t.TempDir()
	var env []string
	sh := func(t *testing.T, line string) string {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", line)
		cmd.Dir, cmd.Env = dir, append(os.Environ(), env...)
		out, err := cmd.CombinedOutput()
		require.NoError(t, err, "%s: %s", line, out)
		return strings.TrimSpace(string(out))
	}
	env = []string{
		"GOPROXY=file://" + publish(t) + ",file://" + sh(t, "go env GOMODCACHE") + "/cache/download," + sh(t, "go env GOPROXY"),
		"GOMODCACHE=" + home + "/modules", "GOBIN=" + home, "GOSUMDB=off", "GOFLAGS=-modcacherw -trimpath " + os.Getenv("GOFLAGS"),
	}
	sh(t, "go mod init example.com/app")
	sh(t, get)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(program), 0o600))
	require.Contains(t, sh(t, "go list -deps ."), modulePath+"/mq")

	t.Run("run", func(t *testing.T) {
		if testing.Short() {
			t.Skip("compiles the module anew")
		}
		require.Equal(t, "order 0: one tea", sh(t, "go run ."))
		require.NoError(t, os.WriteFile(filepath.Join(dir, "main_test.go"), []byte(test), 0o600))
		require.Contains(t, sh(t, "go test -v ."), "--- PASS")
		require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(election), 0o600))
		sh(t, "go build .")
		sh(t, commands[0])
		line, _, _ := strings.Cut(commands[1], "#")
		words := append(strings.Fields(line), "-zk-port", "0", "-kafka-port", "0")
		up := harness.StartProgram(t, filepath.Join(home, "log"), filepath.Join(home, words[0]), words[1:]...)
		require.True(t, up.Serves(t), up.Said())
		_, brokers, _ := strings.Cut(up.Line, "kafka=")
		require.Contains(t, sh(t, home+"/vivarium cluster cluster-id -server "+brokers), "Cluster ID")
	})
}

// publish writes the checkout's main module as v0.1.0 into a new directory, in the layout of a module proxy.
func publish(t *testing.T) string {
	listed, err := exec.Command("git", "-C", harness.Root, "ls-files").Output()
	require.NoError(t, err)
	files := strings.Split(strings.TrimSpace(string(listed)), "\n")
	proxy := t.TempDir()
	dir := filepath.Join(proxy, modulePath, "@v")
	require.NoError(t, os.MkdirAll(dir, 0o700))
	out, err := os.Create(filepath.Join(dir, "v0.1.0.zip"))
	require.NoError(t, err)
	defer out.Close()
	archive := zip.NewWriter(out)
	nested := slices.DeleteFunc(slices.Clone(files), func(name string) bool { return !strings.HasSuffix(name, "/go.mod") })
	for _, name := range files {
		if slices.ContainsFunc(nested, func(mod string) bool { return strings.HasPrefix(name, path.Dir(mod)+"/") }) {
			continue
		}
		data, err := os.ReadFile(filepath.Join(harness.Root, name))
		require.NoError(t, err)
		w, err := archive.CreateHeader(&zip.FileHeader{Name: modulePath + "@v0.1.0/" + name})
		require.NoError(t, err)
		_, err = w.Write(data)
		require.NoError(t, err)
		if name == "go.mod" {
			require.NoError(t, os.WriteFile(filepath.Join(dir, "v0.1.0.mod"), data, 0o600))
		}
	}
	require.NoError(t, archive.Close())
	require.NoError(t, os.WriteFile(filepath.Join(dir, "v0.1.0.info"), []byte(`{"Version":"v0.1.0"}`), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "list"), []byte("v0.1.0\n"), 0o600))
	return proxy
}
