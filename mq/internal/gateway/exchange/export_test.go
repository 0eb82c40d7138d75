//go:build integration

package exchange

// FillBudget charges the whole budget, so that memory is tight from now on.
func (c *Connection) FillBudget() { c.b.budget.CommonAccount().Charge(c.b.cfg.budgetBytes()) }

// CachedRights returns the size of the cache of rights, and its bound.
func (c *Connection) CachedRights() (n, most int) {
	c.b.mu.Lock()
	defer c.b.mu.Unlock()
	return len(c.b.rights.entries), c.b.rights.entriesMax
}
