-- The portal to which a release links, so that a release can be revoked once its link no longer works.

ALTER TABLE ledger.notice ADD portal_url text;
