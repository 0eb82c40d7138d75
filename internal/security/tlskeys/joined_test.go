package tlskeys

import (
	"crypto/x509"
	"encoding/binary"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"unicode/utf16"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testcert"
)

func TestJoinedTrustStoreHasEveryAuthority(t *testing.T) {
	want := x509.NewCertPool()
	var files [3]string
	for i := range files {
		data, err := os.ReadFile(testcert.New(t.TempDir()).File)
		require.NoError(t, err)
		require.True(t, want.AppendCertsFromPEM(data))
		files[i] = string(data)
	}
	const mark = "\ufeff"
	marked := mark + strings.Join(files[:], mark)
	inUTF16, err := binary.Append(nil, binary.LittleEndian, utf16.Encode([]rune(marked)))
	require.NoError(t, err)

	for name, text := range map[string]string{
		"each has a mark":       marked,
		"the last has a mark":   files[0] + files[1] + mark + files[2],
		"UTF-16":                string(inUTF16),
		"lines of old Macs":     strings.ReplaceAll(marked, "\n", "\r"),
		"no last line ends":     strings.ReplaceAll(marked, "\n"+mark, mark),
		"neither ends nor mark": strings.ReplaceAll(marked, "\n"+mark, "")[len(mark):],
	} {
		path := filepath.Join(t.TempDir(), "authorities.pem")
		require.NoError(t, os.WriteFile(path, []byte(text), 0o600))
		data, err := ReadFile(path)
		require.NoError(t, err, name)
		pool, err := Pool(data, nil)
		require.NoError(t, err, name)
		require.True(t, want.Equal(pool), name)
	}
}

func TestStoreThatContainsAMarkIsNoText(t *testing.T) {
	const store = "\xfe\xed\xfe\xed\x00\ufeff\r"
	path := filepath.Join(t.TempDir(), "store.jks")
	require.NoError(t, os.WriteFile(path, []byte(store), 0o600))
	data, err := ReadFile(path)
	require.NoError(t, err)
	require.Equal(t, store, string(data))
}
