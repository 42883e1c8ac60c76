-- Stops every earlier program. The migration in ../postgres explains each step.

DELETE FROM segments WHERE length(versions) = 0;
