package report

import (
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"

	"github.com/vivarium-go/vivarium/internal/security/digestid"
	"github.com/vivarium-go/vivarium/zk/internal/jute"
)

var errNotAuthorized = errors.New("not authorized: an Authorization header of the form \"digest user:password\" is needed, of the super user or of a user to whom the ACL of / gives all permissions by name")

// adminSnapshot streams a snapshot for Restore, one at a time. Its zxid follows in the trailer last_zxid.
func (rep *Reporter) adminSnapshot(w http.ResponseWriter, r *http.Request) {
	const command = "snapshot"
	s := rep.state(Basics)
	switch {
	case r.Method != http.MethodGet:
		w.Header().Set("Allow", "GET")
		writeAdmin(w, http.StatusMethodNotAllowed, command, "Method not allowed", nil)
		return
	case !s.mayReadEverything(r.Header.Get("Authorization")):
		rep.server.NoteRefusedLogin(r.RemoteAddr, errNotAuthorized)
		w.Header().Set("WWW-Authenticate", "digest")
		writeAdmin(w, http.StatusUnauthorized, command, errNotAuthorized.Error(), nil)
		return
	case !s.serving():
		writeAdmin(w, http.StatusServiceUnavailable, command, "This ZooKeeper instance is not currently serving requests", nil)
		return
	}

	if !rep.snapshotStreams.TryLock() {
		writeAdmin(w, http.StatusTooManyRequests, command, "a snapshot is being taken", nil)
		return
	}
	defer rep.snapshotStreams.Unlock()
	_ = http.NewResponseController(w).SetWriteDeadline(time.Time{}) // a snapshot may take long; not every HTTP server supports this
	w.Header().Set("Content-Type", "application/octet-stream")
	w.Header().Set("Trailer", "last_zxid")
	zxid, err := rep.server.WriteSnapshot(r.Context(), w)
	if err != nil {
		rep.log.Warn("snapshot not sent", "err", err)
		panic(http.ErrAbortHandler) // the client must not mistake the snapshot for complete
	}
	w.Header().Set("last_zxid", fmt.Sprintf("0x%x", uint64(zxid)))
}

// mayReadEverything reports whether a credential belongs to the super user, or to a user whom the ACL of / names with
// all permissions. An entry for world does not count, because any credential would match it.
func (s *State) mayReadEverything(authorization string) bool {
	if s.cfg.DisableDigest {
		return false
	}
	scheme, credential, ok := strings.Cut(strings.TrimSpace(authorization), " ")
	if !ok || !strings.EqualFold(scheme, "digest") || !strings.Contains(credential, ":") {
		return false
	}
	id, err := digestid.Of(s.cfg.DigestAlgorithm, []byte(strings.TrimSpace(credential)))
	if err != nil {
		return false
	}
	if s.cfg.SuperDigest != "" && subtle.ConstantTimeCompare([]byte(id), []byte(s.cfg.SuperDigest)) == 1 {
		return true
	}
	root, _ := s.Tree.Lookup("/")
	if !root.Exists() {
		return false
	}
	var perms int32
	for _, e := range root.ACL().Entries() {
		if e.ID.Scheme == "digest" && subtle.ConstantTimeCompare([]byte(id), []byte(e.ID.ID)) == 1 {
			perms |= e.Perms
		}
	}
	return perms&jute.PermAll == jute.PermAll
}
