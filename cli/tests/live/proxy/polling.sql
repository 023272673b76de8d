SELECT count(*) FROM job \watch 0.05
