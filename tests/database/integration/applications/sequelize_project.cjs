// Usage: node sequelize_project.cjs URL
const { Sequelize, DataTypes, Op, fn, col } = require("sequelize");

async function main(url) {
  const db = new Sequelize(url, { logging: false, define: { timestamps: false } });
  const Author = db.define("author", { name: { type: DataTypes.STRING, allowNull: false } });
  const Post = db.define("post", { title: DataTypes.TEXT, state: DataTypes.ENUM("draft", "live"), likes: DataTypes.INTEGER });
  Author.hasMany(Post, { foreignKey: { allowNull: false }, onDelete: "CASCADE" });
  Post.belongsTo(Author);
  await db.sync();
  const authors = await Author.bulkCreate([..."abcdef"].map((name) => ({ name })));
  const posts = await db.transaction((transaction) =>
    Post.bulkCreate([...Array(18).keys()].map((n) => ({ title: `t${n}`, state: "draft", likes: n, authorId: authors[n % 6].id })), { transaction }),
  );
  await posts[4].update({ state: "live" });
  await posts[5].destroy();
  await Post.increment("likes", { by: 100, where: { likes: { [Op.lt]: 3 } } });
  await Post.upsert({ id: posts[6].id, authorId: posts[6].authorId, title: "replaced" });
  await authors[1].destroy();
  await db.sync({ alter: true });
  const top = await Post.findAll({ include: Author, order: [["likes", "DESC"]], limit: 5 });
  const results = [
    top.map((post) => [post.title, post.likes, post.author.name]),
    (await Post.findByPk(posts[6].id)).title,
    await Post.findAll({ attributes: ["state", [fn("count", col("id")), "n"]], group: "state", order: ["state"], raw: true }),
    (await db.getQueryInterface().showAllTables()).sort(),
  ];
  console.log(JSON.stringify(results));
  await db.close();
}

main(process.argv[2]);
