CREATE TABLE team (id int PRIMARY KEY);
CREATE TABLE job (id int PRIMARY KEY, team_id int, state varchar(10),
                  FOREIGN KEY (team_id) REFERENCES team (id));
INSERT INTO team VALUES (1), (2);
INSERT INTO job VALUES (10, 1, 'new'), (20, 1, 'new'), (30, 2, 'done');
