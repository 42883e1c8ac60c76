-- Records which process began each term and which process committed each row. A process is
-- identified by its application_name, so this evidence does not depend on the server's own checks.
CREATE SCHEMA audit;

CREATE TABLE audit.terms (shard integer, term bigint, process text NOT NULL);
CREATE INDEX ON audit.terms (shard, term);

CREATE VIEW audit.owners AS
    SELECT DISTINCT ON (shard) * FROM audit.terms ORDER BY shard DESC, term DESC;

CREATE TABLE audit.writes (
    relation text, version bytea, process text, shard integer, term bigint, owner text, at timestamptz
);

CREATE FUNCTION audit.record_term() RETURNS trigger LANGUAGE plpgsql AS $$
BEGIN
    IF NEW.term IS DISTINCT FROM OLD.term THEN
        INSERT INTO audit.terms VALUES (NEW.shard, NEW.term, current_setting('application_name'));
    END IF;
    RETURN NULL;
END $$;

CREATE TRIGGER audit AFTER INSERT OR UPDATE OF term ON leases
    FOR EACH ROW EXECUTE FUNCTION audit.record_term();

CREATE FUNCTION audit.record_write() RETURNS trigger LANGUAGE plpgsql AS $$
DECLARE
    version bytea;
    latest audit.terms;
BEGIN
    -- The name is that of a partition.
    IF TG_TABLE_NAME LIKE 'versions%' AND TG_OP = 'INSERT' THEN
        version := NEW.id;
    END IF;
    SELECT * INTO latest FROM audit.terms
        WHERE shard = (SELECT shard FROM spaces WHERE space = NEW.space) ORDER BY term DESC LIMIT 1;
    INSERT INTO audit.writes VALUES (TG_TABLE_NAME, version, current_setting('application_name'),
        latest.shard, latest.term, latest.process, clock_timestamp());
    RETURN NULL;
END $$;

-- Deferred, so that they see the latest term at commit.
CREATE CONSTRAINT TRIGGER audit AFTER INSERT OR UPDATE ON versions INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION audit.record_write();
CREATE CONSTRAINT TRIGGER audit AFTER INSERT OR UPDATE ON segments INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION audit.record_write();
CREATE CONSTRAINT TRIGGER audit AFTER INSERT OR UPDATE ON files INITIALLY DEFERRED
    FOR EACH ROW EXECUTE FUNCTION audit.record_write();
