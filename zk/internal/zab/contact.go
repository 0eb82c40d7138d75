package zab

// contact is what a peer knows of another server. Its index in Peer.others never changes, so other slices and the
// quorum rules name the server by that index.
type contact struct {
	id          ServerID
	unreachable bool   // its connection broke or was refused, and nothing was heard since
	ballot      ballot // its vote in the current election round
	report      report // what it last said of its own history and leader

	// These fields hold messages that this peer cannot act on yet. An empty field has the type msgNone.
	earlyNotification Message // a notification that arrived before the local election began
	earlyFollowerInfo Message // a FOLLOWERINFO that arrived before this peer led
	leaderOffer       Message // its last notification, if it leads and this peer has not joined it yet
}

// contactIndex returns the index of id in p.others, or -1.
func (p *Peer) contactIndex(id ServerID) int {
	for i := range p.others {
		if p.others[i].id == id {
			return i
		}
	}
	return -1
}

// ensureContact returns a server's index in p.others, and adds the server if it is new. It returns -1 for an invalid
// id, for this server, and for a new server once contactsMax is reached.
func (p *Peer) ensureContact(id ServerID) int {
	if id == p.cfg.ID || id <= 0 {
		return -1
	}
	if i := p.contactIndex(id); i >= 0 || len(p.others) >= contactsMax {
		return i
	}
	return p.newContact(id)
}

func (p *Peer) newContact(id ServerID) int {
	p.others = append(p.others, contact{id: id})
	p.leading.learners = append(p.leading.learners, learner{})
	p.leading.lastContact = append(p.leading.lastContact, 0)
	return len(p.others) - 1
}
